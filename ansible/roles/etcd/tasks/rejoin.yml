---
# Before its old data are deleted.
- name: Add the member to the cluster
  ansible.builtin.include_tasks: join.yml
  vars:
    etcd_asked: >-
      {{ groups['novacron_etcd'] | reject('equalto', inventory_hostname) | map('extract', hostvars) | selectattr('etcd_serves', 'defined')
      | selectattr('etcd_serves') | map(attribute='etcd_own') | first }}

# Needed only for the first start; later starts read the members from the data.
- name: Write the settings for joining an existing cluster
  ansible.builtin.copy:
    dest: /run/novacron-etcd-rejoin
    content: |
      ETCD_INITIAL_CLUSTER_STATE=existing
      ETCD_INITIAL_CLUSTER={{ etcd_joins.cluster }}
    owner: root
    group: root
    mode: "0644"

- name: Create a directory for the unit's settings
  ansible.builtin.file:
    path: /run/systemd/system/etcd.service.d
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Add the join settings to the unit
  ansible.builtin.copy:
    dest: /run/systemd/system/etcd.service.d/novacron-rejoin.conf
    content: |
      [Service]
      EnvironmentFile=/run/novacron-etcd-rejoin
    owner: root
    group: root
    mode: "0644"

- name: Stop etcd
  ansible.builtin.systemd_service:
    name: etcd
    state: stopped
    daemon_reload: true
  failed_when: false

- name: Delete the member's old data
  ansible.builtin.file:
    path: "{{ etcd_data_dir }}/member"
    state: absent

- name: Set up the member
  ansible.builtin.include_tasks: main.yml

- name: Remove the settings for joining
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /run/systemd/system/etcd.service.d/novacron-rejoin.conf
    - /run/novacron-etcd-rejoin

- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true
