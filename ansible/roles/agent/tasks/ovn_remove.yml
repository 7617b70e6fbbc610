---
# The caller has checked that no VM needs OVN here. The record goes last, so that a run that was interrupted continues.
- name: Remove the services beside OVN
  ansible.builtin.include_tasks: ovn_service_remove.yml
  loop: "{{ agent_ovn_services | list }}"
  loop_control:
    loop_var: agent_ovn_service

- name: Remove the systemd drop-ins
  ansible.builtin.file:
    path: /etc/systemd/system/{{ item }}.service.d/novacron.conf
    state: absent
  loop: "{{ agent_ovn_units | list }}"

- name: Check for ovn-controller
  ansible.builtin.stat:
    path: /usr/bin/ovn-controller
  register: agent_ovn_controller

# Debian's own command, which now applies again, tells the other nodes that this one is gone.
- name: Stop ovn-controller
  ansible.builtin.systemd_service:
    name: ovn-controller
    state: stopped
    daemon_reload: true
  when: agent_ovn_controller.stat.exists

- name: Remove OVN's bridge and settings from Open vSwitch
  ansible.builtin.command:
    argv: >-
      {{ ['ovs-vsctl', '--timeout=20', '--if-exists', 'del-br', 'br-int', '--', 'remove', 'Open_vSwitch', '.', 'external_ids']
      + agent_ovn_node.record.settings | list
      + (['--', 'set', 'Open_vSwitch', '.', 'external_ids:system-id=' ~ agent_ovn_node.record.system_id | to_json]
      if agent_ovn_node.record.system_id else []) }}
  changed_when: true
  when: agent_ovn_node.has_switch

- name: Restore the previous Open vSwitch system ID
  ansible.builtin.copy:
    content: "{{ agent_ovn_node.record.system_id }}\n"
    dest: /etc/openvswitch/system-id.conf
    owner: root
    group: root
    mode: "0644"
  when: agent_ovn_node.record.system_id | length > 0

- name: Remove the node's name from Open vSwitch
  ansible.builtin.file:
    path: /etc/openvswitch/system-id.conf
    state: absent
  when: agent_ovn_node.record.system_id | length == 0

# The libraries that came with them stay for `apt autoremove`, which also removes what others have left.
- name: Remove the packages that this role has installed
  ansible.builtin.apt:
    name: "{{ agent_ovn_node.removable }}"
    state: absent
    purge: true
  when: agent_ovn_node.removable | length > 0

- name: Report the packages that remain
  ansible.builtin.debug:
    msg: "{{ agent_ovn_staying | join(' and ') }} stays on {{ inventory_hostname }}: other bridges or packages now depend on it"
  when: agent_ovn_staying | length > 0
  vars:
    agent_ovn_staying: "{{ agent_ovn_node.record.packages | difference(agent_ovn_node.removable) }}"

- name: Remove the record
  ansible.builtin.file:
    path: "{{ agent_ovn_record }}"
    state: absent

- name: Record that the node has no tunnels
  ansible.builtin.set_fact:
    agent_ovn_tunnel: ""
