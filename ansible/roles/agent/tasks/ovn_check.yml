---
- name: Look at the node
  ansible.builtin.include_tasks: ovn_look.yml
  vars:
    agent_ovn_state: "{{ 'present' if agent_ovn | bool else 'absent' }}"

- name: Refuse a node on which OVN cannot be set up
  ansible.builtin.assert:
    that: agent_ovn_node.faults | length == 0
    fail_msg: "{{ inventory_hostname }} cannot get OVN: {{ agent_ovn_node.faults | join('; ') }}. Nothing has been changed on it"
    quiet: true
  when: agent_ovn | bool

- name: Refuse to take OVN away from under a VM
  ansible.builtin.include_tasks: ovn_unused.yml
  when: not agent_ovn | bool and agent_ovn_node.record is not none
