---
- name: Connect again
  ansible.builtin.import_tasks: reconnect.yml

- name: Wait until the interfaces are changed
  novacron.cluster.node_interfaces:
    step: settle
  timeout: "{{ network_return_s }}"
  ignore_unreachable: true
