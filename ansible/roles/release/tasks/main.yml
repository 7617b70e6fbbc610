---
- name: Install the version
  ansible.builtin.include_tasks: stage.yml

# In check mode before the first run, there is nothing to compare with.
- name: Make this version current
  when: release_installed.stat.exists or not ansible_check_mode
  block:
    - name: Copy the systemd unit, sysusers and tmpfiles configuration
      ansible.builtin.copy:
        src: "{{ release_home }}/systemd/novacron-{{ release_part }}.{{ item.kind }}"
        dest: "{{ item.to }}"
        remote_src: true
        owner: root
        group: root
        mode: "0644"
      loop:
        - kind: service
          to: /etc/systemd/system/novacron-{{ release_part }}.service
        - kind: sysusers
          to: /etc/sysusers.d/novacron-{{ release_part }}.conf
        - kind: tmpfiles
          to: /etc/tmpfiles.d/novacron-{{ release_part }}.conf
      loop_control:
        label: "{{ item.kind }}"

    - name: Create the service users
      ansible.builtin.command:
        argv:
          - systemd-sysusers
          - /etc/sysusers.d/novacron-{{ release_part }}.conf
      register: release_users
      changed_when: release_users.stderr is search('Creating|Adding')

    - name: Create the service directories
      ansible.builtin.command:
        argv:
          - systemd-tmpfiles
          - --create
          - /etc/tmpfiles.d/novacron-{{ release_part }}.conf
      changed_when: false

    - name: Point the link to this version
      ansible.builtin.file:
        src: ../{{ release_version }}/{{ release_part }}/environment
        dest: /opt/novacron/current/{{ release_part }}
        state: link
        owner: root
        group: root
