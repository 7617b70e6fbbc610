---
# The unit goes before its program and after its work is undone, so that a run that was interrupted continues.
- name: Check for {{ agent_ovn_service_unit }}
  ansible.builtin.stat:
    path: "{{ agent_ovn_service_file }}"
  register: agent_ovn_service_found

- name: Stop {{ agent_ovn_service_unit }}
  ansible.builtin.systemd_service:
    name: "{{ agent_ovn_service_unit }}"
    state: stopped
    enabled: false
  when: agent_ovn_service_found.stat.exists

# Without Open vSwitch, the program fails after it has removed the veth pairs.
- name: Disconnect the uplinks' bridges
  ansible.builtin.command:
    argv: [/usr/bin/python3, -I, -S, "{{ agent_ovn_service_program }}", --once]
  register: agent_ovn_disconnected
  changed_when: true
  failed_when: agent_ovn_disconnected.rc | default(0) != 0 and agent_ovn_node.has_switch | default(true)
  when: agent_ovn_service == 'uplinks' and agent_ovn_service_found.stat.exists

- name: Remove the files of {{ agent_ovn_service_unit }}
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ agent_ovn_service_file }}"
    - "{{ agent_ovn_service_program }}"
