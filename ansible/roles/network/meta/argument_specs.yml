---
argument_specs:
  main:
    short_description: The bonds, bridges and VLANs of a node, with automatic rollback
    description:
      - Applies the declaration with ifupdown2. Run it on one node at a time, as the playbook C(network) does.
    options: &options
      agent_interfaces:
        description:
          - The node's interfaces by name. Without any, the role leaves the node alone.
          - Each has C(bond) and C(mode), C(bridge) and C(vlan_aware), or C(vlan); and C(address), C(gateway), C(mtu) and
            C(options). Null removes an interface.
        type: dict
      agent_interface_overrides:
        description: One host's differences from C(agent_interfaces), which are merged into it key by key.
        type: dict
      network_rollback_s:
        description: Seconds after which a change is rolled back unless it has been confirmed.
        type: int
        default: 90
  check:
    short_description: Checks the declaration and shows the changes, without making them
    options: *options
  report:
    short_description: Reports differences from the declaration, and never fails for them
    options: *options
