---
- name: Check that a node with uplinks has OVN
  ansible.builtin.assert:
    that: agent_ovn | bool or not agent_uplinks
    fail_msg: "{{ inventory_hostname }} has agent_uplinks, which need OVN: set agent_ovn to true, or agent_uplinks to {}"
    quiet: true

- name: Inspect the node
  ansible.builtin.include_tasks: ovn_look.yml
  vars:
    agent_ovn_state: "{{ 'present' if agent_ovn | bool else 'absent' }}"

- name: Check that OVN can be set up on the node
  ansible.builtin.assert:
    that: agent_ovn_node.faults | length == 0
    fail_msg: "OVN cannot be set up on {{ inventory_hostname }}: {{ agent_ovn_node.faults | join('; ') }}. Nothing has been changed on it"
    quiet: true
  when: agent_ovn | bool

- name: Refuse to remove OVN while a VM uses it
  ansible.builtin.include_tasks: ovn_unused.yml
  when: not agent_ovn | bool and agent_ovn_node.record is not none
