---
# Adds an etcd member to a running cluster: a new one, or a replacement with the same name and address for one
# whose machine or disk was lost:
#
#     ansible-playbook -i mine novacron.cluster.replace_etcd_member -e novacron_member=m3
#
# If several are lost, name them all, as m3,m4: etcd adds no member while another one is missing.
#
# The other members must be a majority. Everything else on the machine is set up by `site`. Never reuse an old
# disk of a member: it lacks the votes that the member has cast since.
- name: Check the arguments
  hosts: novacron_controlplane[0]
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check that a member is specified
      ansible.builtin.assert:
        that:
          - novacron_member is defined
          - novacron_member.split(',') | difference(groups['novacron_etcd']) | length == 0
          - groups['novacron_etcd'] | difference(novacron_member.split(',')) | length > 0
        fail_msg: >-
          Specify some, but not all, members of the inventory's group novacron_etcd: -e novacron_member=NAME or
          NAME,NAME. If all are lost, restore a backup (docs/disaster-recovery.md)
        quiet: true

    # Before anything is changed on the others: the member cannot start without certificates.
    - name: Create its certificates
      ansible.builtin.include_role:
        name: novacron.cluster.pki

- name: Remove the lost members from the cluster
  hosts: "novacron_etcd:!{{ novacron_member | default('none') | replace(',', ':!') }}"
  gather_facts: false
  # Otherwise the next play could delete the data of a member that is not lost.
  any_errors_fatal: true
  vars:
    novacron_serving: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('etcd_serves') | map(attribute='inventory_hostname') }}"
  tasks:
    - name: Check which members are healthy
      ansible.builtin.include_role:
        name: novacron.cluster.etcd
        tasks_from: serves

    - name: Check that at least one member is healthy
      ansible.builtin.assert:
        that: novacron_serving | length > 0
        fail_msg: No other member is healthy. The other members must be a majority; otherwise restore a backup (docs/disaster-recovery.md)
        quiet: true

    - name: Remove the member
      ansible.builtin.include_role:
        name: novacron.cluster.etcd
        tasks_from: exchange
      loop: "{{ novacron_member.split(',') }}"
      loop_control:
        loop_var: etcd_joining
      when: inventory_hostname == novacron_serving | first

# One at a time: each member gets its vote before the next one joins.
- name: Add the members again, without data
  hosts: "{{ novacron_member | default('none') | replace(',', ':') }}"
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Add and start the member
      ansible.builtin.include_role:
        name: novacron.cluster.etcd
        tasks_from: rejoin
