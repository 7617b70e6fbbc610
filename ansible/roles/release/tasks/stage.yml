---
- name: Check whether this version is installed
  ansible.builtin.stat:
    path: "{{ release_home }}/installed"
  register: release_installed

# After an upgrade of Debian in place, its packages are still those of the last Python.
- name: Check whether the installed environment works
  ansible.builtin.command:
    argv:
      - "{{ release_home }}/environment/bin/python"
      - -c
      - import msgspec
  register: release_usable
  changed_when: false
  failed_when: false
  check_mode: false

- name: Check that this collection supports the version
  ansible.builtin.assert:
    that: release_version is version(release_collection, '<=')
    fail_msg: >-
      This collection belongs to {{ release_collection }}: install the collection of {{ release_version }} first
      (its Debian package, or in a clone: ansible-galaxy collection install --force ./ansible). A collection in
      ~/.ansible/collections hides that of the package
    quiet: true

- name: Check that the release archive exists
  ansible.builtin.assert:
    that: release_archive is file
    fail_msg: >-
      {{ release_archive }} is missing on the machine that runs Ansible. Build it with `./dev build` on the Debian
      release that {{ inventory_hostname }} runs, and set novacron_archive_dir to its directory in the inventory
    quiet: true
  when: not release_installed.stat.exists or release_usable.rc != 0

- name: Install Python's venv module
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages: [python3-venv]

- name: Create directories
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop:
    - "{{ release_home }}"
    - /opt/novacron/current
    - /etc/sysusers.d
    - /etc/tmpfiles.d
  loop_control:
    label: "{{ item }}"

# An installation that was interrupted before the file `installed` was written starts again from the beginning.
- name: Install the component
  when:
    - not release_installed.stat.exists or release_usable.rc != 0
    - not ansible_check_mode
  block:
    - name: Unpack the archive
      ansible.builtin.unarchive:
        src: "{{ release_archive }}"
        dest: "{{ release_home }}"
        owner: root
        group: root

    - name: Create the virtual environment
      ansible.builtin.command:
        argv:
          - /usr/bin/python3
          - -m
          - venv
          - --clear
          - "{{ release_home }}/environment"
      changed_when: true

    - name: Install the Python packages offline, with hash checks
      ansible.builtin.command:
        argv:
          - "{{ release_home }}/environment/bin/python"
          - -m
          - pip
          - install
          - --quiet
          - --disable-pip-version-check
          - --no-index
          - --require-hashes
          - --find-links
          - "{{ release_home }}/wheels"
          - --requirement
          - "{{ release_home }}/requirements.txt"
      changed_when: true

    - name: Remove the installed wheels
      ansible.builtin.file:
        path: "{{ release_home }}/wheels"
        state: absent

    - name: Mark the version as installed
      ansible.builtin.copy:
        content: "{{ release_version }}\n"
        dest: "{{ release_home }}/installed"
        owner: root
        group: root
        mode: "0644"
