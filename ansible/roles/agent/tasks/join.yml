---
- name: Check whether the node has joined
  ansible.builtin.stat:
    path: "{{ agent_tls_dir }}/agent.pem"
  register: agent_identity

- name: Join the cluster
  when:
    - not agent_identity.stat.exists or agent_rejoin | bool
    - not ansible_check_mode
  block:
    # Runs on the machine with the initial admin token, so that this token is never copied.
    - name: Create a join token for this node only
      ansible.builtin.shell:
        cmd: >-
          NOVACRON_TOKEN=$(cat {{ agent_pki_dir | quote }}/admin.token)
          /opt/novacron/current/controlplane/bin/novacron node join-token --node {{ agent_node_name | quote }} -o name
      environment:
        NOVACRON_ENDPOINT: "{{ agent_controlplane_urls | join(',') }}"
        NOVACRON_CA: "{{ agent_pki_dir }}/ca.crt"
      delegate_to: "{{ groups['novacron_controlplane'] | first }}"
      register: agent_join_token
      changed_when: true
      no_log: true

    # The node creates its keys itself, and they never leave it.
    - name: Join with the token
      ansible.builtin.command:
        argv: >-
          {{ ['runuser', '-u', 'novacron-agent', '--', '/opt/novacron/current/agent/bin/novacron-agent', 'join',
          '--token-file', '-'] + (['--endpoint'] | product(agent_controlplane_urls) | flatten) }}
        stdin: "{{ agent_join_token.stdout }}"
      register: agent_joined
      changed_when: true
      failed_when: false
      no_log: true

    # A running agent loads the new certificates.
    - name: Reload the agent
      ansible.builtin.systemd_service:
        name: novacron-agent
        state: reloaded
      when: agent_identity.stat.exists and agent_joined.rc == 0

    - name: Check that the node has joined
      ansible.builtin.assert:
        that: agent_joined.rc == 0
        fail_msg: "{{ agent_joined.stderr }}"
        quiet: true
