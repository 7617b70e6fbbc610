---
- name: Install the storage clients
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages: "{{ agent_storage_packages }}"
    release_recommended: false
  when: agent_storage_packages | length > 0

- name: Mount the pools' shares
  ansible.builtin.include_tasks: pool_mount.yml
  loop: "{{ agent_pool_mounts }}"
  loop_control:
    loop_var: agent_mount
    label: "{{ agent_mount.path }}"

- name: Publish the usage of LVM thin pools
  when: agent_lvm_thin | bool
  block:
    - name: Install the service for thin pools
      ansible.builtin.copy:
        src: novacron-thin-pools.service
        dest: /etc/systemd/system/
        owner: root
        group: root
        mode: "0644"
      register: agent_thin_unit

    - name: Start the service for thin pools
      ansible.builtin.systemd_service:
        name: novacron-thin-pools
        state: "{{ 'restarted' if agent_thin_unit is changed else 'started' }}"
        enabled: true
        daemon_reload: true
      when: agent_thin_unit is not changed or not ansible_check_mode
