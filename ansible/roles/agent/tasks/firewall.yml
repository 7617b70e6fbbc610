---
- name: Check whether the node has OVN
  ansible.builtin.include_tasks: ovn_look.yml
  vars:
    agent_ovn_state: unchanged
  when: agent_ovn_tunnel is not defined

- name: Write the firewall rules
  ansible.builtin.template:
    src: firewall.nft.j2
    dest: /etc/novacron/firewall.nft
    owner: root
    group: root
    mode: "0644"
    validate: nft --check --file %s

- name: Write the firewall rules for bridged guests
  ansible.builtin.template:
    src: firewall-bridges.nft.j2
    dest: /etc/novacron/firewall-bridges.nft
    owner: root
    group: root
    mode: "0644"

- name: Check that the kernel accepts the rules for bridged guests
  ansible.builtin.command: nft --check --file /etc/novacron/firewall-bridges.nft
  register: agent_bridge_rules
  changed_when: false
  failed_when: false

- name: Warn that bridged guests can reach the tunnels
  ansible.builtin.debug:
    msg: "Bridged guests of {{ inventory_hostname }} can send into overlay networks, because nft refuses their rules: {{ agent_bridge_rules.stderr }}"
  when: not ansible_check_mode and agent_bridge_rules.rc != 0

- name: Create the firewall service
  ansible.builtin.template:
    src: novacron-firewall.service.j2
    dest: /etc/systemd/system/novacron-firewall.service
    owner: root
    group: root
    mode: "0644"

- name: Load the rules, now and at boot
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: service
  vars:
    release_unit: novacron-firewall
    release_files:
      - /etc/novacron/firewall.nft
      - /etc/novacron/firewall-bridges.nft
      - /etc/systemd/system/novacron-firewall.service
