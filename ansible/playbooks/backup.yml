---
# Backs up the control plane to a file on the machine that runs Ansible:
#
#     ansible-playbook -i mine novacron.cluster.backup -e novacron_backup_dir=/backup
#
# The backup does not contain the CAs' keys. With -e novacron_backup_certificate=/etc/backup.crt they are saved in a
# second file, encrypted for that certificate (docs/backup.md). This machine never stores a readable secret.
- name: Back up the control plane
  hosts: novacron_controlplane[0]
  tasks:
    - name: Check the arguments
      ansible.builtin.assert:
        that:
          - novacron_backup_dir is defined
          - novacron_backup_dir is abs
          - novacron_backup_certificate is not defined or novacron_backup_certificate is file
        fail_msg: >-
          Set novacron_backup_dir to an absolute path on this machine (-e novacron_backup_dir=/backup), and
          novacron_backup_certificate, if used, to an existing file
        quiet: true

    - name: Choose the file names
      ansible.builtin.set_fact:
        novacron_backup_names: >-
          {{ ['backup', 'pki'][:1 if novacron_backup_certificate is not defined else 2]
          | map('regex_replace', '^', 'novacron-' ~ ansible_facts.date_time.iso8601_basic_short ~ '.') }}

    - name: Create and fetch the files
      block:
        - name: Back up the records
          ansible.builtin.include_role:
            name: novacron.cluster.controlplane
            tasks_from: ask
          vars:
            controlplane_words: [cluster, backup, "/root/{{ novacron_backup_names[0] }}"]
            controlplane_changes: true

        - name: Encrypt the CAs' keys and the other files of the cluster
          ansible.builtin.include_role:
            name: novacron.cluster.pki
            tasks_from: seal
          vars:
            pki_certificate: "{{ novacron_backup_certificate }}"
            pki_sealed: /root/{{ novacron_backup_names[1] }}
          when: novacron_backup_certificate is defined

        # Created first with mode 0600, so that no other user can read a file while it is written.
        - name: Create empty local files
          ansible.builtin.copy:
            content: ""
            dest: "{{ novacron_backup_dir }}/{{ item }}"
            mode: "0600"
          loop: "{{ novacron_backup_names }}"
          delegate_to: localhost
          vars:
            ansible_become: false
          when: not ansible_check_mode

        - name: Fetch the files
          ansible.builtin.fetch:
            src: /root/{{ item }}
            dest: "{{ novacron_backup_dir }}/{{ item }}"
            flat: true
          loop: "{{ novacron_backup_names }}"
          when: not ansible_check_mode
      always:
        - name: Remove the remote files
          ansible.builtin.file:
            path: /root/{{ item }}
            state: absent
          loop: "{{ novacron_backup_names }}"

    - name: Warn that the CAs' keys are not included
      ansible.builtin.debug:
        msg: >-
          The backup does not contain the CAs' keys. Store a copy of {{ inventory_hostname }}:/etc/novacron/pki
          elsewhere, or set a certificate to encrypt it for (novacron_backup_certificate)
      when: novacron_backup_certificate is not defined
