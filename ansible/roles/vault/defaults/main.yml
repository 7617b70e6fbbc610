---
vault_name: "{{ inventory_hostname }}"
# This vault's address for nodes and replicas, which connect to port 8446.
vault_address: "{{ novacron_address }}"
vault_log_level: info
# The directories allowed for backup targets. Mount a dedicated disk at each one yourself.
vault_directories:
  - /srv/backups
# The minimum age in days before a backup can be deleted. The control plane cannot override it.
vault_min_age_days: 7
# Installs boto3, which transfers of disks to and from AWS need.
vault_aws: false
# Additional settings for vault.toml, by section.
vault_settings: {}
# Joins again despite existing certificates: for a vault that was removed, or whose certificates have expired.
vault_rejoin: false
# The directory with the cluster's CAs and the initial admin token, on the first control plane machine.
vault_pki_dir: /etc/novacron/pki
