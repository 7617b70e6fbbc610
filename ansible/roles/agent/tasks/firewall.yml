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
      - /etc/systemd/system/novacron-firewall.service
