---
- name: Check whether the node has OVN
  ansible.builtin.include_tasks: ovn_look.yml
  vars:
    agent_ovn_state: unchanged
  when: agent_ovn_tunnel is not defined

# The agent may not read that file.
- name: Check whether libvirt uses disk leases
  ansible.builtin.find:
    paths: /etc/libvirt
    patterns: qemu.conf
    contains: 'lock_manager = "lockd"'
  register: agent_leases

- name: Write the agent's configuration
  ansible.builtin.template:
    src: agent.toml.j2
    dest: /etc/novacron/agent.toml
    owner: root
    group: novacron-agent
    mode: "0640"
    validate: /opt/novacron/current/agent/bin/novacron-agent config check %s
