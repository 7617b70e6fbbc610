---
# Failures are not fatal: the node still runs all other VMs, and keeps the files of an earlier build.
- name: Install e2fsprogs
  ansible.builtin.apt:
    name: e2fsprogs
  failed_when: false

- name: Build the kernel and initrds of container VMs and helpers
  ansible.builtin.command:
    argv: "{{ agent_containers_command }}"
  register: agent_containers_built
  changed_when: agent_containers_built.stdout == 'changed'
  failed_when: false
  when: not ansible_check_mode

# An old package list names a kernel that the mirror has deleted. After a rollback, the version may have no builder.
- name: Try again with a new package list
  when:
    - agent_containers_built.rc | default(0) != 0
    - "'No module named agent.containers' not in agent_containers_built.stderr"
  block:
    - name: Update the package list
      ansible.builtin.apt:
        name: e2fsprogs
        update_cache: true
        update_cache_retries: 1
        update_cache_retry_max_delay: 1
      failed_when: false

    - name: Build the kernel and initrds again
      ansible.builtin.command:
        argv: "{{ agent_containers_command }}"
      register: agent_containers_rebuilt
      changed_when: agent_containers_rebuilt.stdout == 'changed'
      failed_when: false

    - name: Warn that the build has failed
      ansible.builtin.debug:
        msg: >-
          WARNING: {{ inventory_hostname }}: {{ agent_containers_rebuilt.stderr_lines | first | default('the build failed') }}.
          The node needs container-kernel and container-initrd to run container VMs, and also container-files-initrd to read
          single files from backups. Files of an earlier build still work. Give it a Debian mirror and run `site`
          again, or copy {{ agent_artefact_dir }}/container-* from another node and set agent_containers: false.
      when: agent_containers_rebuilt.rc != 0
