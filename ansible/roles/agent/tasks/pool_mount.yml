---
# Neither this nor the tasks below touch a mounted share, which may not respond.
- name: Read the mount table
  ansible.builtin.slurp:
    src: /proc/self/mounts
  register: agent_mount_table

- name: Prepare the mount point
  when: (' ' ~ agent_mount.path ~ ' ') not in agent_mount_table.content | b64decode
  block:
    - name: Look for files in the mount point
      ansible.builtin.command:
        argv: [ls, -A, "{{ agent_mount.path }}"]
      register: agent_mount_files
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Check that the mount hides no disks
      ansible.builtin.assert:
        that: agent_mount_files.stdout_lines | difference(['novacron-pool.json']) == []
        fail_msg: "{{ agent_mount.path }} on {{ inventory_hostname }} has files, which the mount would hide: move them first"
        quiet: true

    - name: Create the mount point
      ansible.builtin.file:
        path: "{{ agent_mount.path }}"
        state: directory
        mode: "0755"
      when: agent_mount_files.rc != 0

    # Then not even a pool's first marker can be written while the share is missing. Not every file system can do it.
    - name: Make the mount point immutable
      ansible.builtin.command:
        argv: [chattr, +i, "{{ agent_mount.path }}"]
      changed_when: false
      failed_when: false

- name: Write the share's units
  ansible.builtin.template:
    src: pool.{{ item }}.j2
    dest: /etc/systemd/system/{{ agent_mount_unit }}.{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [mount, timer]
  register: agent_mount_units

# Never restarted, because guests may use the share: new settings apply at the node's next boot.
- name: Mount the share, now and at boot
  ansible.builtin.systemd_service:
    name: "{{ agent_mount_unit }}.{{ item }}"
    state: started
    enabled: true
    daemon_reload: true
  loop: [timer, mount]
  when: agent_mount_units is not changed or not ansible_check_mode
