---
- name: Check for the command
  ansible.builtin.stat:
    path: "{{ pki_program }}"
  register: pki_command

- name: Check whether this machine has the cluster's files
  ansible.builtin.stat:
    path: "{{ pki_dir }}/cluster.json"
  register: pki_cell

# Without these files the command would create a new cluster, whose certificates the existing machines would refuse.
- name: Check the other machines for files of a cluster
  ansible.builtin.find:
    paths:
      - /etc/novacron
      - /var/lib/novacron/agent/tls
    patterns:
      - cluster.json
      - agent.pem
  loop: "{{ groups['novacron_controlplane'] | union(groups['novacron_agents']) | difference([inventory_hostname]) }}"
  delegate_to: "{{ item }}"
  ignore_unreachable: true
  register: pki_traces
  when: not pki_cell.stat.exists

- name: Refuse to replace an existing cluster
  ansible.builtin.assert:
    that: pki_others | length == 0
    fail_msg: >-
      {{ inventory_hostname }} has lost {{ pki_dir }}, which contained the CAs of the cluster that {{ pki_others |
      join(', ') }} belong to. Restore your copy of that directory, and run this playbook again (docs/disaster-recovery.md)
    quiet: true
  vars:
    pki_others: "{{ pki_traces.results | default([]) | selectattr('matched', 'defined') | selectattr('matched') | map(attribute='item') }}"

# The command determines which files are missing, also in check mode, and never changes existing ones.
- name: Create missing CAs and certificates
  ansible.builtin.command:
    argv: >-
      {{ [pki_program, 'init', '--dir', pki_dir]
      + (ansible_check_mode | ternary(['--dry-run'], pki_options))
      + (['--replica'] | product(pki_replicas) | flatten)
      + (['--member'] | product(pki_members) | flatten) }}
  when: pki_command.stat.exists
  check_mode: false
  register: pki_made
  changed_when: pki_made.stdout_lines | length > 0

- name: Keep an encrypted copy for backup targets
  ansible.builtin.include_tasks: keep.yml
  when: pki_backup_certificate | length > 0 and not ansible_check_mode
