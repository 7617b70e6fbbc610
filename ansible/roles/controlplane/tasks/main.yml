---
- name: Install the control plane
  ansible.builtin.include_tasks: install.yml
  when: not controlplane_installed

# What they recommend is for other devices.
- name: Install the fence agents
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - fence-agents
      - ipmitool
      - snmp
      - openssh-client
    release_recommended: false
  when: controlplane_power_devices

# Always: identity providers and container images are added through the API, without a playbook.
- name: Install the LDAP client, the public CAs and the tools for container images
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - ldap-utils
      - ca-certificates
      - squashfs-tools
      - zstd
    release_recommended: false

- name: Check whether the control plane is installed
  ansible.builtin.stat:
    path: /etc/novacron/tls
  register: controlplane_tls

# In check mode before the first run, there is nothing to compare with.
- name: Configure the replica
  when: controlplane_tls.stat.exists
  block:
    - name: Install the OVN database packages
      ansible.builtin.include_tasks: ovn.yml

    - name: Copy the replica's certificates
      ansible.builtin.include_role:
        name: novacron.cluster.pki
        tasks_from: hand_over
      vars:
        pki_files: "{{ controlplane_files + controlplane_sealing_files + controlplane_kept_keys }}"

    # Replicas read it for each mail, so a new one needs no restart.
    - name: Write the password for the mail server
      ansible.builtin.copy:
        content: "{{ controlplane_mail_password }}"
        dest: /etc/novacron/mail-password
        owner: root
        group: novacron
        mode: "0640"
      when: controlplane_mail_password | length > 0
      no_log: true

    # Replicas read it for each export, so new headers need no restart.
    - name: Write the headers for the collector of traces
      ansible.builtin.copy:
        content: "{% for name, value in controlplane_traces_headers | dictsort %}{{ name }}: {{ value }}\n{% endfor %}"
        dest: /etc/novacron/traces-headers
        owner: root
        group: novacron
        mode: "0640"
      when: controlplane_traces_headers | length > 0
      no_log: true

    - name: Write the CA of the collector of traces
      ansible.builtin.copy:
        content: "{{ controlplane_traces_ca }}"
        dest: /etc/novacron/traces-ca.crt
        owner: root
        group: root
        mode: "0644"
      when: controlplane_traces_ca | length > 0

    - name: Write the CA of cloud providers
      ansible.builtin.copy:
        content: "{{ controlplane_cloud_ca }}"
        dest: /etc/novacron/clouds-ca.crt
        owner: root
        group: root
        mode: "0644"
      when: controlplane_cloud_ca | length > 0

    # `..` is resolved after the link, so it is the directory of the current version.
    - name: Install the extra for AWS offline, with hash checks
      ansible.builtin.command:
        argv:
          - /opt/novacron/current/controlplane/bin/python
          - -m
          - pip
          - install
          - --disable-pip-version-check
          - --no-index
          - --require-hashes
          - --find-links
          - wheels
          - --requirement
          - requirements.txt
        chdir: /opt/novacron/current/controlplane/../extras/aws
      register: controlplane_extra
      changed_when: "'Successfully installed' in controlplane_extra.stdout"
      when:
        - controlplane_aws | bool
        - not ansible_check_mode

    - name: Write the replica's configuration
      ansible.builtin.template:
        src: controlplane.toml.j2
        dest: /etc/novacron/controlplane.toml
        owner: root
        group: novacron
        mode: "0640"
        validate: /opt/novacron/current/controlplane/bin/novacron-controlplane config check %s

    # One at a time: a start completes once the replica answers, and a stop hands over leadership first.
    - name: Start the replica, or restart it after changes
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: service
      vars:
        release_unit: novacron-controlplane
        release_at_once: 1
        release_files:
          - /opt/novacron/current/controlplane
          - /etc/systemd/system/novacron-controlplane.service
          - /etc/novacron/controlplane.toml
          - /etc/novacron/tls/ca.crt
          - /etc/novacron/tls/controlplane.crt
          - /etc/novacron/tls/controlplane.key
          - /etc/novacron/tls/agents-ca.crt
          - /etc/novacron/tls/agents-ca.key
          - /etc/novacron/tls/qemu-ca.crt
          - /etc/novacron/tls/qemu-ca.key
          - /etc/novacron/tls/etcd-ca.crt
          - /etc/novacron/tls/etcd.crt
          - /etc/novacron/tls/etcd.key
          - /etc/novacron/tls/sealing.keys
