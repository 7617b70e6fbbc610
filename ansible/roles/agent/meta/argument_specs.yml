---
argument_specs:
  main:
    short_description: A node that runs VMs
    description:
      - Sets up libvirt, TLS for QEMU, and the agent that manages the node's VMs.
    options:
      agent_node_name:
        description: The node's name.
        type: str
        default: "{{ inventory_hostname }}"
      agent_address:
        description: The node's address for other nodes.
        type: str
        default: "{{ novacron_address }}"
      agent_migration_address:
        description: The node's IP address in a dedicated network for migrations, clones and standbys.
        type: str
        default: ""
      agent_controlplane:
        description: Each replica's address for agents, as C(address:port).
        type: list
        elements: str
      agent_log_level:
        description: The lowest level that is logged.
        type: str
        choices: [debug, info, warning, error]
        default: info
      agent_labels:
        description: The node's labels.
        type: dict
        default: {}
      agent_networks:
        description: Networks for VMs, each with its bridge on this node.
        type: dict
        default: {}
      agent_ovn:
        description: >-
          Whether the node has Open vSwitch and OVN, for overlay networks. They are not removed while a VM on the node
          has such a network.
        type: bool
        default: false
      agent_ovn_address:
        description: The node's tunnel endpoint address; defaults to C(agent_address).
        type: str
      agent_ovn_datapath:
        description: The data path of Open vSwitch; C(netdev) runs in user space.
        type: str
        choices: [system, netdev]
        default: system
      agent_ovn_conntrack_max:
        description: The least size of the kernel's connection tracking table on a node with OVN.
        type: int
        default: 1048576
      agent_uplinks:
        description: Uplinks for routers, each with its Linux bridge on this node. They need C(agent_ovn).
        type: dict
        default: {}
      agent_pools:
        description: libvirt pools for disks.
        type: list
        elements: str
        default: [default]
      agent_shared_pools:
        description: The pools that are shared with other nodes.
        type: list
        elements: str
        default: []
      agent_disk_leases:
        description: >-
          Whether virtlockd prevents two nodes from using the same disk; by default if a pool is shared. It is turned on
          only while no guest runs on the node.
        type: bool
      agent_pool_roots:
        description: >-
          C(novacron pool create --directory) may use directories below these. C(novacron-files.socket) opens files only
          in such pools, and in the node's own.
        type: list
        elements: str
        default: [/data, /mnt, /srv, /tank]
      agent_pool_mounts:
        description: NFS and CephFS shares to mount for pools. The role never unmounts one.
        type: list
        elements: dict
        default: []
        options:
          path:
            description: The mount point.
            type: str
            required: true
          source:
            description: The share, as C(mount) takes it.
            type: str
            required: true
          type:
            description: The type of file system.
            type: str
            choices: [nfs, ceph]
            default: nfs
          options:
            description: Mount options, separated by commas.
            type: str
      agent_ceph:
        description: Whether to install what QEMU and the agent need for Ceph RBD pools.
        type: bool
        default: false
      agent_lvm_thin:
        description: Whether to install LVM, and a service that tells the agent how full the thin pools are.
        type: bool
        default: false
      agent_containers:
        description: >-
          Whether to build the kernel and initrds of container VMs and of the helper that reads files from backups, which
          needs a Debian mirror.
        type: bool
        default: true
      agent_guests_shutdown_s:
        description: Seconds that a machine waits at shutdown for its guests; 0 waits without limit.
        type: int
        default: 300
      agent_cpus:
        description: Number of CPUs for VMs; null allows all.
        type: int
      agent_memory_mib:
        description: Memory for VMs; null allows all.
        type: int
      agent_watchdog:
        description: Whether the playbooks install C(novacron-watchdog); the role C(watchdog) has its settings.
        type: bool
        default: false
      agent_virtualization:
        description: The hypervisor for guests; C(auto) checks whether KVM works.
        type: str
        choices: [auto, kvm, emulated]
        default: auto
      agent_ksm:
        description: >-
          Whether KSM merges identical memory pages of the VMs of tenants that share memory. false stops merging;
          merged pages stay so until their VMs stop.
        type: bool
        default: false
      agent_bridge_firewall:
        description: >-
          Whether bridged traffic passes iptables, which security groups need on bridges and NAT networks. false
          takes effect at the node's next boot.
        type: bool
        default: false
      agent_firewall:
        description: >-
          Whether the migration and OVN ports are open only to nodes of this cluster, and the metrics only to
          C(agent_monitors).
        type: bool
        default: true
      agent_peer_subnets:
        description: >-
          The subnets of other clusters' nodes that may pull VMs from this cluster, such as C(10.20.0.0/24). The
          firewall opens only port 8445 to them.
        type: list
        elements: str
        default: []
      agent_monitors:
        description: The addresses from which Prometheus may read the agent's metrics.
        type: list
        elements: str
      agent_settings:
        description: Additional settings for C(agent.toml), by section.
        type: dict
        default: {}
      agent_qemu_settings:
        description: Additional settings for C(qemu.conf).
        type: dict
        default: {}
      agent_rejoin:
        description: Whether the node joins again despite existing certificates.
        type: bool
        default: false
      agent_pki_dir:
        description: Directory with the cluster's CAs and the initial admin token, on the first replica.
        type: path
        default: /etc/novacron/pki
  firewall:
    short_description: Opens the migration ports only to nodes of the inventory, and the metrics to Prometheus
  ovn_check:
    short_description: Checks that OVN can be set up on, or removed from, a node
  tunnels:
    short_description: Tests that the nodes with OVN reach each other and the replicas
  monitored:
    short_description: Lets the monitoring machines read the agent's metrics
  clear:
    short_description: Stops NovaCron on a node, and removes the node's certificates
  renew:
    short_description: Makes the agent renew its certificates, and waits for them
  ready:
    short_description: Waits until the node is connected and runs the requested version
