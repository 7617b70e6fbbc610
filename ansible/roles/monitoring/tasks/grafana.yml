---
- name: Copy the dashboards
  ansible.builtin.copy:
    src: dashboards/
    dest: "{{ monitoring_dir }}/dashboards/"
    owner: root
    group: root
    mode: "0644"
    directory_mode: "0755"

- name: Provision the dashboards and the data source in Grafana
  ansible.builtin.template:
    src: grafana_{{ item }}.yml.j2
    dest: /etc/grafana/provisioning/{{ item }}s/novacron.yml
    owner: root
    group: root
    mode: "0644"
  loop: [datasource, dashboard]

- name: Start Grafana, or restart it after changes
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: service
  vars:
    release_unit: grafana-server
    release_files:
      - /etc/grafana/provisioning/datasources/novacron.yml
      - /etc/grafana/provisioning/dashboards/novacron.yml
