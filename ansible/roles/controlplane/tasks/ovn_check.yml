---
- name: Check for existing OVN databases and port conflicts
  novacron.cluster.ovn_replica_info:
    record: "{{ controlplane_ovn_record }}"
    ports:
      nodes_port: "{{ controlplane_settings.ovn.nodes_port | default(6642) }}"
      copy_port: "{{ controlplane_settings.ovn.copy_port | default(6651) }}"
  register: controlplane_ovn_found
  when: controlplane_ovn | bool

- name: Check that the replica can serve the OVN databases
  ansible.builtin.assert:
    that: controlplane_ovn_found.faults | length == 0
    fail_msg: >-
      {{ inventory_hostname }} cannot serve OVN's databases: {{ controlplane_ovn_found.faults | join('; ') }}. Nothing has
      been changed on it
    quiet: true
  when: controlplane_ovn | bool
