---
agent_node_name: "{{ inventory_hostname }}"
# This node's address for other nodes; without a migration network, migrations arrive here.
agent_address: "{{ novacron_address }}"
# This node's IP address in a dedicated network for migrations, clones and standbys. Set it in the inventory, where the
# firewalls of the other nodes find it.
agent_migration_address: ""
agent_controlplane: >-
  {{ groups['novacron_controlplane'] | map('extract', hostvars, 'novacron_address') | map('novacron.cluster.in_url') | map('regex_replace', '$', ':8444') }}
agent_log_level: info
agent_labels: {}
# Networks for VMs, each with its bridge on this node: {lan: br0}. Declare the bridges in agent_interfaces (role network).
agent_networks: {}
# Installs Open vSwitch and OVN, for overlay networks. false removes them, unless a VM on this node uses an overlay.
agent_ovn: false
# This node's tunnel endpoint address; set it to use a dedicated network.
agent_ovn_address: "{{ agent_address }}"
# The Open vSwitch datapath: system uses the kernel. netdev runs in user space and is slow; it requires the tunnel
# address to be on an Open vSwitch bridge.
agent_ovn_datapath: system
# The least size of the kernel's connection tracking table with OVN, whose NICs and routers get half of it.
agent_ovn_conntrack_max: 1048576
# Uplinks for routers, each with its Linux bridge on this node: {wan: br0}. Needs agent_ovn.
# Declare the bridges in agent_interfaces (role network).
agent_uplinks: {}
# libvirt pools for disks; a missing one is created as a directory. Pools on NFS need no_root_squash.
agent_pools:
  - default
# The pools on storage that is shared with other nodes.
agent_shared_pools: []
# Turns on virtlockd, which prevents two nodes from using the same disk. Shared directories need it: set it to true
# before `novacron pool create --directory … --shared`.
agent_disk_leases: "{{ agent_shared_pools | length > 0 }}"
# `novacron pool create --directory` may use directories below these.
agent_pool_roots: [/data, /mnt, /srv, /tank]
# NFS and CephFS shares to mount for pools: [{path: /mnt/vms, source: "nas:/vms", type: nfs, options: vers=4.2}].
agent_pool_mounts: []
# Installs what QEMU and the agent need for Ceph RBD pools.
agent_ceph: false
# Installs LVM, and a service that tells the agent how full the thin pools are.
agent_lvm_thin: false
# Builds the kernel and initrds of container VMs and of the helper that reads files from backups, from Debian's packages.
# false keeps the files that the node has.
agent_containers: true
# CPUs and memory available to VMs; null allows the whole machine.
agent_cpus: null
agent_memory_mib: null
# Turns on KSM, which merges identical memory pages of the VMs of tenants with `novacron tenant set --share-memory`.
agent_ksm: false
# Installs novacron-watchdog, for HA without power devices; see the role watchdog. false removes it.
agent_watchdog: false
# The hypervisor for guests: auto checks whether KVM works, kvm and emulated force one.
agent_virtualization: auto
# Seconds that a machine waits at shutdown for its guests; 0 waits without limit.
agent_guests_shutdown_s: 300
# Opens the migration and OVN ports only to nodes of this cluster, and the metrics only to agent_monitors.
agent_firewall: true
# The subnets of other clusters' nodes that may pull VMs from this one: [10.20.0.0/24]. They reach only port 8445.
agent_peer_subnets: []
# Sends bridged traffic through iptables, which security groups need on bridges and NAT networks.
agent_bridge_firewall: false
# The addresses from which Prometheus may read the agent's metrics, on port 9177. Without any, or without the
# firewall, only the node itself can read them.
agent_monitors: "{{ groups['novacron_monitoring'] | default([]) | map('extract', hostvars, 'novacron_address') | list }}"
# Additional settings for agent.toml, by section: {telemetry: {sample_period_s: 10.0}}.
agent_settings: {}
# Additional settings for /etc/libvirt/qemu.conf.
agent_qemu_settings: {}
# Joins again despite existing certificates: for a node that was revoked, or whose certificates have expired. Its
# name must be revoked first. Never set this for all nodes.
agent_rejoin: false
# The directory with the cluster's CAs and the initial admin token, on the first control plane machine.
agent_pki_dir: /etc/novacron/pki
