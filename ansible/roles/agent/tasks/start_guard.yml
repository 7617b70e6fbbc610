---
- name: Check whether this version has a start guard
  ansible.builtin.stat:
    path: /opt/novacron/{{ novacron_version }}/agent/systemd/novacron-start-guard.service
  register: agent_guard_shipped

# The agent's unit starts and stops it.
- name: Create the start guard's unit
  ansible.builtin.copy:
    src: /opt/novacron/{{ novacron_version }}/agent/systemd/novacron-start-guard.service
    remote_src: true
    dest: /etc/systemd/system/novacron-start-guard.service
    owner: root
    group: root
    mode: "0644"
  when: agent_guard_shipped.stat.exists

- name: Remove the start guard after a rollback
  ansible.builtin.file:
    path: /etc/systemd/system/novacron-start-guard.service
    state: absent
  when: not agent_guard_shipped.stat.exists
