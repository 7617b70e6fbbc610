---
# Three machines with all roles: the smallest cluster that survives the loss of a machine.
novacron_etcd:
  hosts:
    node1:
      novacron_address: 192.0.2.11
    node2:
      novacron_address: 192.0.2.12
    node3:
      novacron_address: 192.0.2.13
novacron_controlplane:
  hosts:
    node1:
    node2:
    node3:
novacron_agents:
  hosts:
    node1:
    node2:
    node3:
# A vault (backup server) for VM backups, ideally a separate machine (docs/backup.md):
# novacron_vaults:
#   hosts:
#     vault1:
#       novacron_address: 192.0.2.21
