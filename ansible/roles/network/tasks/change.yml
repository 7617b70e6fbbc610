---
- name: Name the change
  ansible.builtin.set_fact:
    network_id: "{{ now(utc=true).isoformat() }}"
    network_error: ""

- name: Make the change, and confirm it
  module_defaults:
    novacron.cluster.node_interfaces:
      interfaces: "{{ network_interfaces }}"
      kept: "{{ network_kept }}"
      id: "{{ network_id }}"
      rollback_s: "{{ network_rollback_s }}"
  block:
    - name: Find the VLANs of the cluster's networks
      novacron.cluster.network_guard:
        step: look
        node: "{{ network_plan.node }}"
        uplinks: "{{ agent_uplinks | default({}) }}"
      delegate_to: "{{ network_keeper }}"
      register: network_cluster
      when: network_plan.node | length > 0

    - name: Check the cluster, cordon the node, and wait until its watchdog is disarmed
      novacron.cluster.network_guard:
        step: hold
        node: "{{ network_plan.node }}"
        addresses: "{{ network_plan.addresses + [novacron_address | lower] }}"
        needs_cordon: "{{ network_plan.disturbs_uplink }}"
      delegate_to: "{{ network_keeper }}"
      when: network_is_in_cluster

    # A wrong change cuts the connection, and the answer never comes.
    - name: Arm the rollback, and change the interfaces
      novacron.cluster.node_interfaces:
        step: apply
        routed: "{{ network_cluster.routed | default({}) }}"
      timeout: "{{ network_return_s }}"
      ignore_unreachable: true

    - name: Close the old connection
      ansible.builtin.meta: reset_connection

    - name: Open a new connection
      ansible.builtin.wait_for_connection:
        timeout: "{{ network_return_s }}"

    - name: Confirm the change
      novacron.cluster.node_interfaces:
        step: confirm
      timeout: "{{ network_return_s }}"
      ignore_unreachable: true
  rescue:
    - name: Record the error
      ansible.builtin.set_fact:
        network_error: "{{ ansible_failed_result.msg | default('a task has failed') }}"

- name: Close the connection, which a rollback may have cut
  ansible.builtin.meta: reset_connection

# If this fails, the node stays cordoned, and is not fenced.
- name: Wait until the node is reachable
  ansible.builtin.wait_for_connection:
    timeout: "{{ network_return_s }}"

- name: Read the outcome
  novacron.cluster.node_interfaces:
    step: wait
    id: "{{ network_id }}"
  timeout: "{{ network_return_s | int + 300 }}"
  register: network_end

- name: Give the node its earlier cordon, or none
  novacron.cluster.network_guard:
    step: release
    node: "{{ network_plan.node }}"
  delegate_to: "{{ network_keeper }}"
  when: network_plan.node | length > 0 and not network_end.outcome.errors | default([])

- name: Stop unless the change was confirmed
  ansible.builtin.assert:
    that: network_end.outcome.is_confirmed | default(false)
    fail_msg: >-
      {{ inventory_hostname }}:
      {{ network_error | default('the connection was lost', true) ~ '. Its network has not been changed' if network_end.outcome is none
      else 'the change was rolled back, because ' ~ network_end.outcome.reason
      ~ ('. The rollback had errors, so the node stays cordoned: ' ~ network_end.outcome.errors | join('; ')
      if network_end.outcome.errors else '') }}
    quiet: true
