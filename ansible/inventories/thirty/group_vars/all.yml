---
# The version to install, and the directory with its release archives.
novacron_version: 0.8.0
novacron_archive_dir: "{{ inventory_dir }}/../../../dist"
# Addresses follow from the names: control1 is 192.0.2.1, node01 is 192.0.2.101.
novacron_address: >-
  192.0.2.{{ (inventory_hostname | regex_search('[0-9]+$') | int) + (100 if inventory_hostname.startswith('node') else 0) }}
ansible_host: "{{ novacron_address }}"
ansible_user: root
