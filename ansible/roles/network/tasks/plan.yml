---
- name: Compare the interfaces with their declaration
  novacron.cluster.node_interfaces:
    interfaces: "{{ network_interfaces }}"
    kept: "{{ network_kept }}"
  register: network_plan
  # Only in check mode does this task stand for the change.
  changed_when: ansible_check_mode and network_plan.changed
