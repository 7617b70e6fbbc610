---
# `agent_ovn_service` is a key of `agent_ovn_services`. A restart interrupts no traffic.
- name: Copy the program of {{ agent_ovn_service_unit }}
  ansible.builtin.copy:
    src: "{{ agent_ovn_service_program | basename }}"
    dest: "{{ agent_ovn_service_program }}"
    owner: root
    group: root
    mode: "0644"

- name: Create the unit {{ agent_ovn_service_unit }}
  ansible.builtin.template:
    src: novacron-ovn.service.j2
    dest: "{{ agent_ovn_service_file }}"
    owner: root
    group: root
    mode: "0644"
  register: agent_ovn_service_written

# In check mode, a new unit does not exist.
- name: Start {{ agent_ovn_service_unit }}
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: service
  vars:
    release_unit: "{{ agent_ovn_service_unit }}"
    release_files:
      - "{{ agent_ovn_service_program }}"
      - "{{ agent_ovn_service_file }}"
  when: agent_ovn_service_written is not changed or not ansible_check_mode
