---
- name: Check the number of members
  ansible.builtin.assert:
    that: etcd_members | length in [1, 3, 5]
    fail_msg: "etcd needs 1, 3 or 5 members, but the inventory has {{ etcd_members | length }}: {{ etcd_members | join(', ') }}"
    quiet: true

- name: Install etcd
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - etcd-server
      - etcd-client

- name: Check for existing data
  ansible.builtin.include_tasks: look.yml

# A member without data either belongs to a new cluster, whose members must start together, or joins an existing one
# (`rejoin`).
- name: Configure etcd
  when: etcd_found.results[0].stat.exists
  block:
    - name: Create directories
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: root
        group: root
        mode: "0755"
      loop:
        - /etc/novacron
        - "{{ etcd_tls_dir }}"
        - /etc/systemd/system/etcd.service.d

    - name: Copy the member's certificate
      ansible.builtin.include_role:
        name: novacron.cluster.pki
        tasks_from: hand_over
      vars:
        pki_files:
          - from: etcd-ca.crt
            to: "{{ etcd_tls_dir }}/ca.crt"
            mode: "0644"
          - from: members/{{ inventory_hostname }}/etcd.crt
            to: "{{ etcd_tls_dir }}/etcd.crt"
            mode: "0644"
          - from: members/{{ inventory_hostname }}/etcd.key
            to: "{{ etcd_tls_dir }}/etcd.key"
            group: etcd

    # Before its settings are written, because the next boot would start it with them.
    - name: Check that a member without data may start
      ansible.builtin.include_tasks: newcomer.yml
      when:
        - not etcd_has_data
        - etcd_joins is not defined

    - name: Write the member's settings
      ansible.builtin.template:
        src: etcd.j2
        dest: /etc/default/etcd
        owner: root
        group: root
        mode: "0644"

    - name: Sandbox the service
      ansible.builtin.template:
        src: hardening.conf.j2
        dest: /etc/systemd/system/etcd.service.d/novacron.conf
        owner: root
        group: root
        mode: "0644"

    # The directory may be the mount point of a separate disk.
    - name: Create the data directory
      ansible.builtin.file:
        path: "{{ etcd_data_dir }}"
        state: directory
        owner: etcd
        group: etcd
        mode: "0700"

    # The unit starts a member without data only if this file exists. It is lost together with the data.
    - name: Allow the first start
      ansible.builtin.copy:
        dest: "{{ etcd_first_start }}"
        content: ""
        owner: etcd
        group: etcd
        mode: "0600"
      when: not etcd_has_data

# New members come first: one from an interrupted run waits until the others start.
- name: Start new members
  when:
    - etcd_found.results[0].stat.exists
    - not etcd_has_data
  ansible.builtin.systemd_service:
    name: etcd
    state: restarted
    daemon_reload: true
    enabled: true
    # No member is ready before a majority has started.
    no_block: true

# One at a time: a start completes once the member serves, so a majority always remains.
- name: Start the member, or restart it after changes
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: service
  vars:
    release_unit: etcd
    release_at_once: 1
    release_files:
      - /etc/default/etcd
      - /etc/systemd/system/etcd.service.d/novacron.conf
      - "{{ etcd_tls_dir }}/ca.crt"
      - "{{ etcd_tls_dir }}/etcd.crt"
      - "{{ etcd_tls_dir }}/etcd.key"
  when: etcd_has_data

- name: Promote a joining member
  ansible.builtin.include_tasks: promote.yml
  when: etcd_joins is defined

- name: Wait until the member responds
  ansible.builtin.command:
    argv: "{{ etcd_health }}"
  environment: "{{ etcd_environment }}"
  register: etcd_answer
  until: etcd_answer.rc == 0
  retries: 60
  delay: 1
  changed_when: false

- name: Forbid further starts without data
  ansible.builtin.file:
    path: "{{ etcd_first_start }}"
    state: absent
