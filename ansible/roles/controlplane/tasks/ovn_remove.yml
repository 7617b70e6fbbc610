---
- name: Check whether this role has installed OVN's databases
  ansible.builtin.stat:
    path: "{{ controlplane_ovn_record }}"
  register: controlplane_ovn_noted
  when: not controlplane_ovn | bool

- name: Remove the OVN databases, unless an overlay network needs them
  when: not controlplane_ovn | bool and controlplane_ovn_noted.stat.exists
  block:
    - name: Read the cluster's status
      ansible.builtin.include_tasks: health.yml
      vars:
        controlplane_needed: []
        controlplane_members_lost_max: "{{ groups['novacron_etcd'] | length }}"
        controlplane_nodes_silent_max: "{{ groups['novacron_agents'] | length }}"

    - name: Report why the OVN databases remain
      ansible.builtin.debug:
        msg: ovn-central stays on {{ inventory_hostname }} until the last overlay and outside network is deleted (novacron network rm)
      when: controlplane_cluster.ovn | default(none) is not none

    - name: Remove the OVN databases
      when: controlplane_cluster.ovn | default(none) is none
      block:
        - name: Remove the package
          ansible.builtin.apt:
            name: ovn-central
            state: absent
            purge: true

        - name: Unmask the units and remove the record
          ansible.builtin.file:
            path: "{{ item }}"
            state: absent
          loop: >-
            {{ controlplane_ovn_units | map('regex_replace', '^(.+)$', '/etc/systemd/system/\1.service') | list
            + [controlplane_ovn_record] }}
