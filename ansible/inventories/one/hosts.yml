---
# One machine, for trials: if it fails, the whole cluster is down.
novacron_etcd:
  hosts:
    node1:
      novacron_address: 192.0.2.11
novacron_controlplane:
  hosts:
    node1:
novacron_agents:
  hosts:
    node1:
# A vault (backup server) for VM backups, ideally a separate machine (docs/backup.md):
# novacron_vaults:
#   hosts:
#     vault1:
#       novacron_address: 192.0.2.21
