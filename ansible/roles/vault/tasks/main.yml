---
# What borg recommends is for mounting backups.
- name: Install borg and rclone
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    # qemu-nbd reads the images that are imported from OpenStack.
    release_packages: "{{ ['borgbackup', 'openssh-client', 'rclone'] + (['qemu-utils'] if 'clouds' in vault_settings else []) }}"
    release_recommended: false

- name: Install the vault
  ansible.builtin.include_role:
    name: novacron.cluster.release
  vars:
    release_part: vault

- name: Check whether the vault is installed
  ansible.builtin.stat:
    path: /opt/novacron/current/vault
  register: vault_program

# In check mode before the first run, there is nothing to compare with.
- name: Configure the vault
  when: vault_program.stat.exists
  block:
    - name: Create directories
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: novacron-vault
        group: novacron-vault
        mode: "0700"
      loop: "{{ ['/var/lib/novacron/vault', vault_tls_dir] + vault_directories }}"

    - name: Create the directory for the unit's settings
      ansible.builtin.file:
        path: /etc/systemd/system/novacron-vault.service.d
        state: directory
        owner: root
        group: root
        mode: "0755"
      register: vault_unit_directory

    - name: Let the vault write to the targets' directories
      ansible.builtin.template:
        src: directories.conf.j2
        dest: /etc/systemd/system/novacron-vault.service.d/directories.conf
        owner: root
        group: root
        mode: "0644"
      when: vault_unit_directory is not changed or not ansible_check_mode

    # `..` is resolved after the link, so it is the directory of the current version.
    - name: Install the extra for AWS offline, with hash checks
      ansible.builtin.command:
        argv:
          - /opt/novacron/current/vault/bin/python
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
        chdir: /opt/novacron/current/vault/../extras/aws
      register: vault_extra
      changed_when: "'Successfully installed' in vault_extra.stdout"
      when:
        - vault_aws | bool
        - not ansible_check_mode

    - name: Write the vault's configuration
      ansible.builtin.template:
        src: vault.toml.j2
        dest: /etc/novacron/vault.toml
        owner: root
        group: novacron-vault
        mode: "0640"
        validate: /opt/novacron/current/vault/bin/novacron-vault config check %s

    - name: Join the vault to the cluster
      ansible.builtin.include_tasks: join.yml

    - name: Start the vault, or restart it after changes
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: service
      vars:
        release_unit: novacron-vault
        release_files:
          - /opt/novacron/current/vault
          - /etc/systemd/system/novacron-vault.service
          - /etc/systemd/system/novacron-vault.service.d/directories.conf
          - /etc/novacron/vault.toml
