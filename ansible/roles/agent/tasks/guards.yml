---
- name: Check which guards this version has
  ansible.builtin.stat:
    path: /opt/novacron/{{ novacron_version }}/agent/systemd/{{ item }}
  loop:
    - novacron-flush-guard.service
    - novacron-start-guard.service
  register: agent_guards_shipped

# The agent's unit starts and stops them.
- name: Create the guards' units
  ansible.builtin.copy:
    src: /opt/novacron/{{ novacron_version }}/agent/systemd/{{ item }}
    remote_src: true
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: "{{ agent_guards_shipped.results | selectattr('stat.exists') | map(attribute='item') | list }}"

- name: Check for guards that this version lacks
  ansible.builtin.stat:
    path: /etc/systemd/system/{{ item }}
  loop: "{{ agent_guards_shipped.results | rejectattr('stat.exists') | map(attribute='item') | list }}"
  register: agent_guards_left

# Without its unit file, a guard would no longer stop with the agent.
- name: Stop guards after a rollback
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: stopped
  loop: "{{ agent_guards_left.results | selectattr('stat.exists') | map(attribute='item') | list }}"

- name: Remove guards after a rollback
  ansible.builtin.file:
    path: /etc/systemd/system/{{ item }}
    state: absent
  loop: "{{ agent_guards_shipped.results | rejectattr('stat.exists') | map(attribute='item') | list }}"
