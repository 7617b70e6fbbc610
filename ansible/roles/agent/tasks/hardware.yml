---
- name: Check whether this version reads hardware health
  ansible.builtin.stat:
    path: /opt/novacron/{{ novacron_version }}/agent/systemd/novacron-hardware.timer
  register: agent_hardware_shipped

- name: Read the disks' SMART data every hour
  when: agent_hardware_shipped.stat.exists
  block:
    - name: Install smartmontools
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: packages
      vars:
        release_packages:
          - smartmontools
        # Without a mail server for smartd.
        release_recommended: false

    - name: Create the directory of the timer's script
      ansible.builtin.file:
        path: /usr/local/lib/novacron
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Create the hardware timer
      ansible.builtin.copy:
        src: /opt/novacron/{{ novacron_version }}/agent/systemd/{{ item | basename }}
        remote_src: true
        dest: "{{ item }}"
        owner: root
        group: root
        mode: "0644"
      loop: "{{ agent_hardware_files }}"
      register: agent_hardware_copied

    # In check mode, the unit may not have been written.
    - name: Start and enable the hardware timer
      ansible.builtin.systemd_service:
        name: novacron-hardware.timer
        state: started
        enabled: true
        daemon_reload: true
      when: not (ansible_check_mode and agent_hardware_copied is changed)

- name: Remove the hardware timer after a rollback
  ansible.builtin.include_tasks: hardware_remove.yml
  when: not agent_hardware_shipped.stat.exists
