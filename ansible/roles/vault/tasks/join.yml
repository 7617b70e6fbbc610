---
- name: Check whether the vault has joined
  ansible.builtin.stat:
    path: "{{ vault_tls_dir }}/vault.pem"
  register: vault_identity

# Such a vault has joined with the loopback's address, which other machines cannot reach.
- name: Check whether `novacron up` has set up the vault
  ansible.builtin.stat:
    path: /var/lib/novacron/up-vault.json
  register: vault_of_up

- name: Join the cluster
  when:
    - not vault_identity.stat.exists or vault_rejoin | bool or vault_of_up.stat.exists
    - not ansible_check_mode
  block:
    # Runs on the machine with the initial admin token, so that this token is never copied.
    - name: Create a join token for this vault only
      ansible.builtin.shell:
        cmd: >-
          NOVACRON_TOKEN=$(cat {{ vault_pki_dir | quote }}/admin.token)
          /opt/novacron/current/controlplane/bin/novacron backup vault join-token {{ vault_name | quote }} -o name
      environment:
        NOVACRON_ENDPOINT: "{{ vault_controlplane_urls | join(',') }}"
        NOVACRON_CA: "{{ vault_pki_dir }}/ca.crt"
      delegate_to: "{{ groups['novacron_controlplane'] | first }}"
      register: vault_join_token
      changed_when: true
      no_log: true

    # The vault creates its key itself, and it never leaves the machine. A running vault uses the new certificate at once.
    - name: Join with the token
      ansible.builtin.command:
        argv: >-
          {{ ['runuser', '-u', 'novacron-vault', '--', '/opt/novacron/current/vault/bin/novacron-vault', 'join',
          '--token-file', '-'] + (['--endpoint'] | product(vault_controlplane_urls) | flatten) }}
        stdin: "{{ vault_join_token.stdout }}"
      register: vault_joined
      changed_when: true
      failed_when: false
      no_log: true

    - name: Check that the vault has joined
      ansible.builtin.assert:
        that: vault_joined.rc == 0
        fail_msg: "{{ vault_joined.stderr }}"
        quiet: true

    - name: Take the vault over from `novacron up`
      ansible.builtin.file:
        path: /var/lib/novacron/up-vault.json
        state: absent
