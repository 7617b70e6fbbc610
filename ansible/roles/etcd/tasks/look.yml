---
# Checks which members have data, and which members those know, before any is started.
- name: Read the configured data directory
  ansible.builtin.command:
    argv: [sed, -n, 's/^ETCD_DATA_DIR=//p', "{{ etcd_settings }}"]
  register: etcd_kept
  failed_when: false
  changed_when: false
  check_mode: false

# `wal` exists once a member has taken part; a refused start creates only the rest of `member`.
- name: Check for etcd's user and data
  ansible.builtin.stat:
    path: "{{ item }}"
  loop:
    - /var/lib/etcd
    - "{{ etcd_data_dir }}/member/wal"
    - "{{ etcd_kept.stdout_lines | default([], true) | first | default(etcd_data_dir, true) }}/member/wal"
    - "{{ etcd_first_start }}"
  register: etcd_found

# A member whose first start has not completed has never served, even if it has written data.
- name: Record whether the member has data, and whether it has ever served
  ansible.builtin.set_fact:
    etcd_has_data: "{{ etcd_found.results[1].stat.exists }}"
    etcd_is_new: "{{ etcd_found.results[3].stat.exists or not (etcd_found.results[1].stat.exists or etcd_found.results[2].stat.exists) }}"

- name: Query members with data about the others
  when:
    - etcd_has_data
    - etcd_members | map('extract', hostvars) | selectattr('etcd_has_data', 'defined') | rejectattr('etcd_has_data') | length > 0
  block:
    - name: Check whether the member is healthy
      ansible.builtin.include_tasks: serves.yml

    # Only a serving member has the current list; without a majority, etcd 3.4 returns an old one.
    - name: List the members
      ansible.builtin.command:
        argv: "{{ etcd_command + ['member', 'list'] }}"
      environment: "{{ etcd_environment }}"
      register: etcd_list
      failed_when: false
      changed_when: false
      check_mode: false
      when: etcd_serves
