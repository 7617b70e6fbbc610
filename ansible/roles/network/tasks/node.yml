---
- name: Bring the node to its declaration
  module_defaults:
    novacron.cluster.network_guard:
      endpoint: "{{ network_urls }}"
      pki_dir: "{{ network_pki_dir }}"
  block:
    - name: Wait for the rollback of an interrupted run
      novacron.cluster.node_interfaces:
        step: wait
      register: network_last

    - name: Plan the change
      ansible.builtin.import_tasks: plan.yml

    - name: End the cordon of an interrupted run
      novacron.cluster.network_guard:
        step: release
        node: "{{ network_plan.node }}"
      delegate_to: "{{ network_keeper }}"
      when: network_plan.node | length > 0 and not (network_plan.is_due and network_last.outcome.errors | default([]))

    - name: Refuse to disturb guests
      ansible.builtin.assert:
        that: network_plan.obstacles | length == 0
        fail_msg: >-
          {{ inventory_hostname }}: the change interrupts guests, since {{ network_plan.obstacles | join(', and ') }}.
          {{ 'Drain the node (novacron node drain ' ~ network_plan.node ~ ')' if network_plan.node else 'Shut them down' }},
          and run the playbook again. Nothing has been changed on it
        quiet: true

    - name: Install ifupdown2 and the rollback
      ansible.builtin.import_tasks: install.yml
      when: network_plan.is_due

    - name: Apply the change
      ansible.builtin.include_tasks: change.yml
      when: network_plan.is_due
