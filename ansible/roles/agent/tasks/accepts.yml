---
# For another version than the one that runs: its program has to be there, but nothing else of it.
- name: Validate the agent's configuration
  ansible.builtin.command:
    argv:
      - "{{ agent_program_of_version }}"
      - config
      - check
      - /dev/stdin
    stdin: "{{ lookup('ansible.builtin.template', 'agent.toml.j2') }}"
  register: agent_checked
  changed_when: false
  failed_when: false
  check_mode: false

- name: Record validation errors
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: refused
  vars:
    release_checked: "{{ agent_checked }}"
    release_settings: agent_settings, agent_virtualization
