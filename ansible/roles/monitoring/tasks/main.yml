---
- name: Check for modified package configuration files
  ansible.builtin.command:
    argv: [dpkg, --verify, "{{ item }}"]
  loop: [prometheus, prometheus-alertmanager]
  register: monitoring_changed
  changed_when: false
  # Before the first run the packages are missing.
  failed_when: false
  check_mode: false

- name: Find existing configuration files
  ansible.builtin.find:
    paths: "{{ monitoring_dir }}"
    patterns: [prometheus.yml, alertmanager.yml]
  register: monitoring_there

- name: Find the configuration files that this role manages
  ansible.builtin.find:
    paths: "{{ monitoring_dir }}"
    patterns: [prometheus.yml, alertmanager.yml]
    contains: "# NovaCron"
  register: monitoring_own

- name: Refuse to replace an unmanaged configuration
  ansible.builtin.assert:
    that: monitoring_foreign | length == 0
    fail_msg: >-
      {{ inventory_hostname }} already has its own Prometheus, with {{ monitoring_foreign | join(' and ') }}. Add NovaCron's
      jobs, rules and dashboards to it manually (docs/alerts.md), or delete these files and run this playbook again
    quiet: true
  vars:
    # Without the package, a file of that name is of another installation.
    monitoring_unowned: >-
      {{ monitoring_changed.results | rejectattr('rc', 'equalto', 0) | map(attribute='item')
      | map('regex_replace', '^prometheus-', '') | map('regex_replace', '^(.*)$', monitoring_dir ~ '/\1.yml')
      | intersect(monitoring_there.files | map(attribute='path')) }}
    monitoring_edited: >-
      {{ monitoring_changed.results | map(attribute='stdout', default='') | join('\n')
      | regex_findall('(?m)^..5\S* +c +(' ~ monitoring_dir ~ '/(?:prometheus|alertmanager)\.yml)$') }}
    # The options can name another configuration. This role sets them, too.
    monitoring_options: >-
      {{ [] if monitoring_own.files else monitoring_changed.results | map(attribute='stdout', default='') | join('\n')
      | regex_findall('(?m)^..5\S* +c +(/etc/default/prometheus\S*)$') }}
    monitoring_foreign: >-
      {{ (monitoring_unowned + monitoring_edited) | unique | difference(monitoring_own.files | map(attribute='path'))
      + monitoring_options }}

# What it recommends would export metrics of this machine to everybody.
- name: Install Prometheus and Alertmanager
  ansible.builtin.include_role:
    name: novacron.cluster.release
    tasks_from: packages
  vars:
    release_packages:
      - prometheus
      - prometheus-alertmanager
    release_recommended: false

- name: Check whether the packages are installed
  ansible.builtin.stat:
    path: /usr/bin/amtool
  register: monitoring_tool

# In check mode before the first run, there is nothing to compare with.
- name: Configure Prometheus and Alertmanager
  when: monitoring_tool.stat.exists
  block:
    - name: Copy the CA's certificate
      ansible.builtin.include_tasks: ca.yml

    - name: Give Prometheus an API key
      ansible.builtin.include_tasks: key.yml

    - name: Write the configuration
      ansible.builtin.include_tasks: configuration.yml

    - name: Set the command-line options
      ansible.builtin.lineinfile:
        path: /etc/default/{{ item.unit }}
        regexp: "^ARGS="
        line: ARGS="{{ item.options | join(' ') }}"
      loop:
        - unit: prometheus
          options:
            - --web.listen-address={{ monitoring_prometheus }}
            - --storage.tsdb.retention.time={{ monitoring_retention }}
        # Without a cluster of Alertmanagers, which would listen on every address.
        - unit: prometheus-alertmanager
          options:
            - --web.listen-address={{ monitoring_alertmanager }}
            - --cluster.listen-address=
      loop_control:
        label: "{{ item.unit }}"

    - name: Start Alertmanager, or restart it after changes
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: service
      vars:
        release_unit: prometheus-alertmanager
        release_files:
          - "{{ monitoring_dir }}/alertmanager.yml"
          - /etc/default/prometheus-alertmanager

    # It reads the key and the CA's certificate again by itself.
    - name: Start Prometheus, or restart it after changes
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: service
      vars:
        release_unit: prometheus
        release_files:
          - "{{ monitoring_dir }}/prometheus.yml"
          - "{{ monitoring_dir }}/novacron.rules.yml"
          - /etc/default/prometheus

    - name: Check for Grafana
      ansible.builtin.stat:
        path: /etc/grafana/provisioning/dashboards
      register: monitoring_grafana

    - name: Install the Grafana dashboards
      ansible.builtin.include_tasks: grafana.yml
      when: monitoring_grafana.stat.exists
