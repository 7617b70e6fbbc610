---
- name: Read the key of an earlier run
  ansible.builtin.slurp:
    src: "{{ monitoring_dir }}/novacron.token"
  register: monitoring_key
  failed_when: false
  no_log: true

# It may have been deleted, or belong to a cluster that was replaced.
- name: Check whether the key is still valid
  ansible.builtin.uri:
    url: "{{ monitoring_urls | first }}/api/v1/me"
    ca_path: "{{ monitoring_dir }}/novacron-ca.crt"
    use_proxy: false
    headers:
      Authorization: Bearer {{ monitoring_key.content | b64decode | trim }}
  register: monitoring_answer
  failed_when: false
  check_mode: false
  no_log: true
  when: monitoring_key.content is defined

- name: Create a key
  when:
    - monitoring_key.content is not defined or monitoring_answer.status == 401
    - not ansible_check_mode
  block:
    # Runs on the machine with the initial admin token, so that this token is never copied. A key can not be
    # read again, so the account of a lost one is replaced.
    - name: Create a read-only service account and its key
      ansible.builtin.shell:
        cmd: >-
          set -e;
          export NOVACRON_TOKEN=$(cat {{ monitoring_pki_dir | quote }}/admin.token)
          PATH=/opt/novacron/current/controlplane/bin:$PATH;
          if novacron service-account show {{ monitoring_account | quote }} >/dev/null 2>&1;
          then novacron service-account rm {{ monitoring_account | quote }} --yes >&2; fi;
          novacron service-account create {{ monitoring_account | quote }} --description 'Reads metrics' >&2;
          novacron service-account grant {{ monitoring_account | quote }} viewer --cluster >&2;
          novacron api-key create metrics --service-account {{ monitoring_account | quote }}
          {{ ['--scope'] | product(monitoring_scopes) | flatten | join(' ') }}
      environment:
        NOVACRON_ENDPOINT: "{{ monitoring_urls | join(',') }}"
        NOVACRON_CA: "{{ monitoring_pki_dir }}/ca.crt"
      delegate_to: "{{ groups['novacron_controlplane'] | first }}"
      register: monitoring_made
      changed_when: true
      failed_when: false
      no_log: true

    - name: Check that there is a key
      ansible.builtin.assert:
        that: monitoring_made.rc == 0
        fail_msg: "{{ monitoring_made.stderr }}"
        quiet: true

    - name: Write the key
      ansible.builtin.copy:
        content: "{{ monitoring_made.stdout }}\n"
        dest: "{{ monitoring_dir }}/novacron.token"
        owner: root
        group: prometheus
        mode: "0640"
      no_log: true
