---
- name: Compare the interfaces with their declaration
  novacron.cluster.node_interfaces:
    interfaces: "{{ network_interfaces }}"
    kept: "{{ network_kept }}"
  register: network_plan
  changed_when: false
  failed_when: false

- name: Report the differences, which the playbook `network` applies
  ansible.builtin.debug:
    msg: "{{ [network_plan.msg] if network_plan.faults is undefined else network_plan.faults or network_summary }}"
  when: network_plan.faults is undefined or network_plan.faults | length > 0 or network_plan.is_due
