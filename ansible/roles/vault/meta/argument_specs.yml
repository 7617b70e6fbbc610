---
argument_specs:
  main:
    short_description: A vault (backup server) for VM backups
    description:
      - Installs Debian's borg and the vault, and joins it to the cluster. See C(docs/backup.md).
    options:
      vault_name:
        description: The vault's name.
        type: str
        default: "{{ inventory_hostname }}"
      vault_address:
        description: The vault's address for nodes and replicas.
        type: str
        default: "{{ novacron_address }}"
      vault_log_level:
        description: The lowest level that is logged.
        type: str
        choices: [debug, info, warning, error]
        default: info
      vault_directories:
        description: The directories allowed for backup targets; missing ones are created.
        type: list
        elements: path
        default: [/srv/backups]
      vault_min_age_days:
        description: The minimum age in days before a backup can be deleted.
        type: float
        default: 7
      vault_aws:
        description: Whether to install boto3, which transfers of disks to and from AWS need.
        type: bool
        default: false
      vault_settings:
        description: Additional settings for C(vault.toml), by section.
        type: dict
        default: {}
      vault_rejoin:
        description: Whether the vault joins again despite existing certificates.
        type: bool
        default: false
      vault_pki_dir:
        description: Directory with the cluster's CAs and the initial admin token, on the first replica.
        type: path
        default: /etc/novacron/pki
  join:
    short_description: Joins the vault to the cluster, or with C(vault_rejoin) rejoins it with a new certificate
