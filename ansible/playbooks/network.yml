---
# Applies the bonds, bridges and VLANs of `agent_interfaces`, one node at a time. It stops at the first failure, and a
# change that is not confirmed within 90 s (network_rollback_s) is rolled back.
# It also works before the first `site`.
#
#     ansible-playbook -i mine novacron.cluster.network --check --diff
#     ansible-playbook -i mine novacron.cluster.network
- name: Check the declarations of all nodes
  hosts: novacron_agents
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check a node that declares interfaces
      when: agent_interfaces | default({}, true) | length > 0 or agent_interface_overrides | default({}, true) | length > 0
      block:
        - name: Install Python if it is missing
          ansible.builtin.include_role:
            name: novacron.cluster.release
            tasks_from: python

        - name: Check the declaration
          ansible.builtin.include_role:
            name: novacron.cluster.network
            tasks_from: check

- name: Change the nodes, one at a time
  hosts: novacron_agents
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - novacron.cluster.network
