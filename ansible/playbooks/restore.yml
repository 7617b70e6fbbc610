---
# Restores the control plane from a backup, in a new epoch. Guests keep running, and their state takes precedence:
#
#     ansible-playbook -i mine novacron.cluster.restore -e novacron_backup=/backup/novacron-20261127T100000.backup
#
# etcd must run and be empty; -e novacron_replace=true deletes the cluster that it contains. Read
# docs/disaster-recovery.md first. Name nodes that joined after the backup: -e '{"novacron_also_await": ["n4"]}'.
# -e novacron_undo_revocations=true brings back the access that was revoked since the backup.
- name: Stop the control plane
  hosts: novacron_controlplane
  gather_facts: false
  tasks:
    # Unreachable machines are skipped. If a replica still runs on one, it is registered in etcd, and the restore is
    # refused.
    - name: Stop the replica
      ansible.builtin.systemd_service:
        name: novacron-controlplane
        state: stopped
      ignore_unreachable: true
      register: novacron_stop

    - name: Check that a machine is reachable
      ansible.builtin.assert:
        that: ansible_play_hosts | map('extract', hostvars, 'novacron_stop') | rejectattr('unreachable', 'defined') | length > 0
        fail_msg: No control plane machine can be reached. Check the inventory and the ssh connections
        quiet: true
      run_once: true

    - name: Continue with the reachable machines
      ansible.builtin.group_by:
        key: novacron_{{ 'lost' if novacron_stop is unreachable else 'stopped' }}
      changed_when: false

# The restore repeats the revocations in its machine's audit log, which a reinstalled machine lacks. A machine that
# cannot count comes last, and a fault of the backup is left for the restore to report.
- name: Choose the machine that has audited the most since the backup
  hosts: novacron_stopped
  gather_facts: false
  ignore_errors: true
  ignore_unreachable: true
  tasks:
    - name: Copy the backup to the machines
      ansible.builtin.copy: &copy
        src: "{{ novacron_backup }}"
        dest: /run/novacron-restore.backup
        owner: novacron
        group: novacron
        mode: "0400"

    - name: Count the audit records that the backup lacks
      ansible.builtin.command:
        argv: "{{ novacron_restore_command + ['--count-audited'] }}"
      vars: &command
        # As the service's user, with the key that otherwise only its unit receives.
        novacron_restore_command: [
          systemd-run, --wait, --pipe, --quiet, --collect, --unit=novacron-controlplane-restore,
          --property=User=novacron, --property=Group=novacron,
          "--property=LoadCredential=etcd.key:/etc/novacron/tls/etcd.key", --,
          /bin/sh, -c, 'NOVACRON_ETCD__TLS__KEY=$CREDENTIALS_DIRECTORY/etcd.key exec "$0" "$@"',
          /opt/novacron/current/controlplane/bin/novacron, cluster, restore, /run/novacron-restore.backup]
      changed_when: false
      register: novacron_audited

    - name: Remove the copies of the backup
      ansible.builtin.file:
        path: /run/novacron-restore.backup
        state: absent

    - name: Choose the first machine with the most records
      ansible.builtin.group_by:
        key: novacron_{{ 'restoring' if inventory_hostname == ansible_play_hosts[counts.index(counts | max)] else 'waiting' }}
      vars:
        counts: >-
          {{ ansible_play_hosts | map('extract', hostvars, 'novacron_audited') | map(attribute='stdout', default='')
          | map('int', -1) | list }}
      changed_when: false
      ignore_errors: false

- name: Restore
  hosts: novacron_restoring
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restore the backup
      block:
        - name: Copy the backup to the machine
          ansible.builtin.copy: *copy

        # A replica's registration expires 15 s after it stops; until then the restore is refused.
        - name: Load the backup into etcd
          ansible.builtin.command:
            argv: >-
              {{ novacron_restore_command + ['--yes']
              + (['--replace'] if novacron_replace | default(false) | bool else [])
              + (['--undo-revocations'] if novacron_undo_revocations | default(false) | bool else [])
              + (['--also-await'] | product(novacron_also_await | default([])) | flatten) }}
          vars: *command
          changed_when: true
          register: novacron_restored
          until: novacron_restored.rc == 0 or 'stop every replica first' not in novacron_restored.stderr
          retries: 10
          delay: 3

        - name: Show the result
          ansible.builtin.debug:
            msg: "{{ novacron_restored.stdout_lines + novacron_restored.stderr_lines }}"
      rescue:
        # A refused restore has changed nothing. After an interrupted one no replica leads until it is run again.
        - name: Start the control plane again
          ansible.builtin.systemd_service:
            name: novacron-controlplane
            state: started
            no_block: true
          delegate_to: "{{ item }}"
          loop: "{{ groups['novacron_stopped'] }}"

        - name: Show why the restore failed
          ansible.builtin.fail:
            msg: "{{ novacron_restored.stderr | default(ansible_failed_result.msg) }}"
      always:
        - name: Remove the copy of the backup
          ansible.builtin.file:
            path: /run/novacron-restore.backup
            state: absent

- name: Start the control plane
  hosts: novacron_stopped
  gather_facts: false
  tasks:
    - name: Start the replica
      ansible.builtin.systemd_service:
        name: novacron-controlplane
        state: started
