---
# A member without data could start a second cluster, which replicas would mistake for theirs, or vote again after
# losing its earlier votes. It may start if a serving member expects its first start, or if no member has ever served.
# A member that does not answer or is not part of this run may have served.
- name: Refuse to start a member that may have lost its data
  ansible.builtin.assert:
    that:
      - etcd_is_new
      - etcd_expected | length > 0 if etcd_lists | length > 0 else etcd_unsure | length == 0
    fail_msg: >-
      etcd may be running already, but {{ inventory_hostname }} has no data in {{ etcd_data_dir }}: it could start a
      second, empty cluster, or vote again after losing its earlier votes. Start all members' machines, and etcd on
      them (unreachable, or with data: {{ etcd_unsure | sort | join(', ') | default('none', true) }}). If this member
      is new or has lost its data, add it with `ansible-playbook novacron.cluster.replace_etcd_member -e
      novacron_member={{ inventory_hostname }}`; where etcd_data_dir was changed, change it back. If most members have
      lost their data, restore a backup (docs/disaster-recovery.md)
    quiet: true
  vars:
    etcd_others: "{{ etcd_members | difference([inventory_hostname]) }}"
    etcd_unsure: >-
      {{ etcd_others | difference(etcd_others | intersect(ansible_play_hosts) | map('extract', hostvars)
      | selectattr('etcd_is_new', 'defined') | selectattr('etcd_is_new') | map(attribute='inventory_hostname')) }}
    etcd_lists: >-
      {{ etcd_others | intersect(ansible_play_hosts) | map('extract', hostvars) | selectattr('etcd_serves', 'defined')
      | selectattr('etcd_serves') | map(attribute='etcd_list') | selectattr('rc', 'equalto', 0) }}
    # ID, whether it has started, name, peer URL, client URL (empty before the first start), whether it is a learner.
    # `replace_etcd_member` adds learners and starts them itself.
    etcd_expected: >-
      {{ etcd_lists[0].stdout_lines | map('split', ', ') | selectattr('3', 'equalto', etcd_peer_url)
      | selectattr('4', 'equalto', '') | selectattr('5', 'equalto', 'false') }}
