---
controlplane_command: /opt/novacron/current/controlplane/bin/novacron
controlplane_urls: >-
  {{ groups['novacron_controlplane'] | map('extract', hostvars, 'novacron_address') | map('novacron.cluster.in_url', 8443) }}
# The cluster's files that a replica needs, with their source and destination.
controlplane_files:
  - from: ca.crt
    to: /etc/novacron/tls/ca.crt
    mode: "0644"
  - from: replicas/{{ controlplane_name }}/controlplane.crt
    to: /etc/novacron/tls/controlplane.crt
    mode: "0644"
  - from: replicas/{{ controlplane_name }}/controlplane.key
    to: /etc/novacron/tls/controlplane.key
    mode: "0400"
  - from: agents-ca.crt
    to: /etc/novacron/tls/agents-ca.crt
    mode: "0644"
  - from: agents-ca.key
    to: /etc/novacron/tls/agents-ca.key
    mode: "0400"
  - from: qemu-ca.crt
    to: /etc/novacron/tls/qemu-ca.crt
    mode: "0644"
  - from: qemu-ca.key
    to: /etc/novacron/tls/qemu-ca.key
    mode: "0400"
  - from: etcd-ca.crt
    to: /etc/novacron/tls/etcd-ca.crt
    mode: "0644"
  - from: replicas/{{ controlplane_name }}/etcd.crt
    to: /etc/novacron/tls/etcd.crt
    mode: "0644"
  - from: replicas/{{ controlplane_name }}/etcd.key
    to: /etc/novacron/tls/etcd.key
    mode: "0400"
  - from: cluster.json
    to: /etc/novacron/cluster.json
    group: novacron
  - from: admin-key.json
    to: /etc/novacron/admin-key.json
    group: novacron
# An encrypted copy of the CAs' keys, which the leader puts beside its own backups.
controlplane_kept_keys: >-
  {{ (novacron_backup_certificate | default('') | length > 0 and novacron_version is version('0.5', '>='))
  | ternary([{'from': 'keys.cms', 'to': '/etc/novacron/keys.cms', 'group': 'novacron'}], []) }}
# Releases before 0.4 do not encrypt records, and refuse this section.
controlplane_seals: "{{ novacron_version is version('0.4', '>=') }}"
controlplane_sealing_files: "{{ controlplane_seals | ternary([{'from': 'sealing.keys', 'to': '/etc/novacron/tls/sealing.keys', 'mode': '0400'}], []) }}"
# The program of the version in the inventory, which may not be the current one.
controlplane_program_of_version: /opt/novacron/{{ novacron_version }}/controlplane/environment/bin/novacron-controlplane
# While this file exists, the package ovn-central is this role's.
controlplane_ovn_record: /etc/novacron/ovn-central.json
controlplane_ovn_units:
  - ovn-central
  - ovn-northd
  - ovn-ovsdb-server-nb
  - ovn-ovsdb-server-sb
