---
# Three machines for the control plane and etcd, and thirty nodes that only run VMs.
novacron_etcd:
  hosts:
    control[1:3]:
novacron_controlplane:
  hosts:
    control[1:3]:
novacron_agents:
  hosts:
    node[01:30]:
# A vault (backup server) for VM backups, ideally a separate machine (docs/backup.md):
# novacron_vaults:
#   hosts:
#     vault1:
#       novacron_address: 192.0.2.201
