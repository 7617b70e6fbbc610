---
# For another version than the one that runs: its program has to be there, but nothing else of it.
- name: Validate the vault's configuration
  ansible.builtin.command:
    argv:
      - "{{ vault_program_of_version }}"
      - config
      - check
      - /dev/stdin
    stdin: "{{ lookup('ansible.builtin.template', 'vault.toml.j2') }}"
  register: vault_checked
  changed_when: false
  failed_when: false
  check_mode: false

- name: Record validation errors
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: refused
  vars:
    release_checked: "{{ vault_checked }}"
    release_settings: vault_settings
