---
# `agent_ovn_state` is what is wanted. A node has OVN until it was taken away, whatever the inventory says.
- name: Inspect Open vSwitch and OVN
  novacron.cluster.ovn_node_info:
    record: "{{ agent_ovn_record }}"
    state: "{{ agent_ovn_state }}"
    name: "{{ agent_node_name }}"
    address: "{{ agent_ovn_address }}"
    replicas: "{{ agent_ovn_replicas if agent_ovn_state == 'present' else [] }}"
    datapath: "{{ agent_ovn_datapath }}"
    uplinks: "{{ agent_uplinks }}"
  register: agent_ovn_node

- name: Record the node's tunnel address, if any
  ansible.builtin.set_fact:
    agent_ovn_tunnel: "{{ (agent_ovn_node.wanted | default(agent_ovn_node.record)).settings['ovn-encap-ip'] | default('') }}"
