---
# For another version than the one that runs: its program has to be there, but nothing else of it.
- name: Validate the replica's configuration
  ansible.builtin.command:
    argv:
      - "{{ controlplane_program_of_version }}"
      - config
      - check
      - /dev/stdin
    stdin: "{{ lookup('ansible.builtin.template', 'controlplane.toml.j2') }}"
  register: controlplane_checked
  changed_when: false
  failed_when: false
  check_mode: false

- name: Record validation errors
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: refused
  vars:
    release_checked: "{{ controlplane_checked }}"
    release_settings: controlplane_settings
