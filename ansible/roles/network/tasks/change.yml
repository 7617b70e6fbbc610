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
    - name: Check the cluster, cordon the node, and wait until its watchdog is disarmed
      novacron.cluster.network_guard:
        step: hold
        node: "{{ network_plan.node }}"
        addresses: "{{ network_plan.addresses + [novacron_address | lower] }}"
        has_member: "{{ network_plan.has_member }}"
        is_disruptive: "{{ network_plan.disturbed | length > 0 }}"
      delegate_to: "{{ network_keeper }}"
      when: network_is_in_cluster

    - name: Arm the rollback, and start the change
      novacron.cluster.node_interfaces:
        step: apply
      timeout: "{{ network_return_s }}"
      ignore_unreachable: true

    # The change may cut this connection, and TCP would take a minute to notice that the network is back.
    - name: Wait until the interfaces are changed
      novacron.cluster.node_interfaces:
        step: settle
      timeout: 20
      register: network_settled
      ignore_unreachable: true
      ignore_errors: true

    - name: Wait on another connection
      ansible.builtin.include_tasks: settle.yml
      when: network_settled is failed or network_settled is unreachable

    - name: Connect again
      ansible.builtin.import_tasks: reconnect.yml

    - name: Confirm the change
      novacron.cluster.node_interfaces:
        step: confirm
      register: network_confirmed
      timeout: "{{ network_return_s }}"
      ignore_unreachable: true
  rescue:
    - name: Record the error
      ansible.builtin.set_fact:
        network_error: "{{ ansible_failed_result.msg | default('a task has failed') }}"

# A rollback cuts the connection, too. If this fails, the node stays cordoned, and is not fenced.
- name: Connect again after a failure
  ansible.builtin.include_tasks: reconnect.yml
  when: network_error | length > 0 or network_confirmed is unreachable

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
