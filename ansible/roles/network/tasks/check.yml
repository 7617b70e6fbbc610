---
- name: Plan the change
  ansible.builtin.import_tasks: plan.yml

- name: Check new VLANs against the cluster's networks
  novacron.cluster.network_guard:
    step: look
    node: "{{ network_plan.node }}"
    taken_vlans: "{{ network_plan.taken_vlans }}"
    uplinks: "{{ agent_uplinks | default({}) }}"
    endpoint: "{{ network_urls }}"
    pki_dir: "{{ network_pki_dir }}"
  delegate_to: "{{ network_keeper }}"
  register: network_cluster
  when: network_plan.node | length > 0 and network_plan.taken_vlans | length > 0

- name: Check the declaration
  ansible.builtin.assert:
    that: network_faults | length == 0
    fail_msg: "{{ inventory_hostname }}: {{ network_faults | join('; ') }}. Nothing has been changed"
    quiet: true
  vars:
    network_faults: >-
      {{ network_plan.faults + network_cluster.faults | default([])
      + ([] if network_rollback_s | int >= 30 else ['set network_rollback_s to at least 30']) }}

- name: Show the changes
  ansible.builtin.debug:
    msg: "{{ network_summary }}"
  when: network_plan.is_due
