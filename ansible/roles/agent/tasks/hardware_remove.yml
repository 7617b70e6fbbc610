---
- name: Check for the hardware timer
  ansible.builtin.stat:
    path: /etc/systemd/system/novacron-hardware.timer
  register: agent_hardware_timer

- name: Stop the hardware timer
  ansible.builtin.systemd_service:
    name: novacron-hardware.timer
    state: stopped
    enabled: false
  when: agent_hardware_timer.stat.exists

- name: Remove the hardware timer and its data
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ agent_hardware_files + ['/run/novacron-hardware'] }}"
