---
# Sets up Prometheus and Alertmanager on the machines of the group novacron_monitoring, and lets them read the agents'
# metrics. Running it again changes nothing.
#
#     ansible-playbook -i mine novacron.cluster.monitoring
- name: Check the inventory
  hosts: novacron_controlplane[0]
  gather_facts: false
  tags: [always]
  tasks:
    - name: Check that the inventory has a monitoring host
      ansible.builtin.assert:
        that:
          - groups['novacron_monitoring'] | default([]) | length > 0
          - groups['novacron_monitoring'] | default([]) | map('extract', hostvars) | rejectattr('novacron_address', 'defined') | length == 0
        fail_msg: >-
          The inventory needs a group novacron_monitoring with at least one machine, and a novacron_address for each of
          them. A machine of the cluster will do
        quiet: true

- name: Install Python
  hosts: novacron_monitoring
  gather_facts: false
  tasks:
    - name: Install Python if it is missing
      ansible.builtin.include_role:
        name: novacron.cluster.release
        tasks_from: python

- name: Set up Prometheus and Alertmanager
  hosts: novacron_monitoring
  gather_facts: false
  any_errors_fatal: true
  roles:
    - novacron.cluster.monitoring

- name: Let Prometheus read the agents' metrics
  hosts: novacron_agents
  gather_facts: false
  tags: [agent]
  tasks:
    - name: Open the metrics port to Prometheus only
      ansible.builtin.include_role:
        name: novacron.cluster.agent
        tasks_from: monitored
