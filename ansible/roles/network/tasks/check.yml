---
- name: Plan the change
  ansible.builtin.import_tasks: plan.yml

- name: Check the declaration
  ansible.builtin.assert:
    that: network_faults | length == 0
    fail_msg: "{{ inventory_hostname }}: {{ network_faults | join('; ') }}. Nothing has been changed"
    quiet: true
  vars:
    network_faults: "{{ network_plan.faults + ([] if network_rollback_s | int >= 30 else ['set network_rollback_s to at least 30']) }}"

- name: Show the changes
  ansible.builtin.debug:
    msg: "{{ network_summary }}"
  when: network_plan.is_due
