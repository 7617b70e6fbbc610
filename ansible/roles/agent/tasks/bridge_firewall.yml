---
- name: Check for the bridge firewall service
  ansible.builtin.stat:
    path: /etc/systemd/system/novacron-bridge-firewall.service
  register: agent_bridge_firewall_unit

- name: Enable the bridge firewall
  when: agent_bridge_firewall | bool
  block:
    - name: Install iptables
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: packages
      vars:
        release_packages:
          - iptables

    - name: Create the bridge firewall service
      ansible.builtin.copy:
        src: /opt/novacron/{{ novacron_version }}/agent/systemd/novacron-bridge-firewall.service
        remote_src: true
        dest: /etc/systemd/system/novacron-bridge-firewall.service
        owner: root
        group: root
        mode: "0644"

    # In check mode, the unit has not been written.
    - name: Filter bridged traffic, now and at boot
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: service
      vars:
        release_unit: novacron-bridge-firewall
        release_files:
          - /etc/systemd/system/novacron-bridge-firewall.service
      when: agent_bridge_firewall_unit.stat.exists or not ansible_check_mode

# Running guests stay filtered until the node reboots.
- name: Disable the bridge firewall
  ansible.builtin.systemd_service:
    name: novacron-bridge-firewall
    enabled: false
  when: not agent_bridge_firewall | bool and agent_bridge_firewall_unit.stat.exists
