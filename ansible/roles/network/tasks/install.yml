---
# Before the package, so that a reboot at any moment brings the network up.
- name: Create directories
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    mode: "0755"
  loop:
    - /usr/local/lib/novacron
    - /etc/systemd/system/networking.service.d
    - /etc/systemd/system/multi-user.target.d
    # Debian 13's iproute2 lacks it, and `ifup -a` and `ifreload -a` fail without it.
    - /etc/iproute2/rt_tables.d

- name: Install the rollback, and order the network at boot
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "{{ item.dest }}"
    owner: root
    group: root
    mode: "0644"
  loop:
    - src: "{{ role_path }}/../../plugins/module_utils/interfaces/change.py"
      dest: /usr/local/lib/novacron/network_change.py
    - src: novacron-network-restore.service
      dest: /etc/systemd/system/novacron-network-restore.service
    - src: networking.conf
      dest: /etc/systemd/system/networking.service.d/novacron.conf
    - src: multi-user.conf
      dest: /etc/systemd/system/multi-user.target.d/novacron-network.conf
  loop_control:
    label: "{{ item.dest }}"

# It replaces ifupdown, and restarts nothing.
- name: Install ifupdown2
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages: [ifupdown2]

- name: Allow several VLAN-aware bridges
  ansible.builtin.lineinfile:
    path: /etc/network/ifupdown2/ifupdown2.conf
    regexp: ^multiple_vlan_aware_bridge_support=
    line: multiple_vlan_aware_bridge_support=1

- name: Bring the network up at boot
  ansible.builtin.systemd_service:
    name: networking
    enabled: true
    daemon_reload: true
