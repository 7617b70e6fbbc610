---
galaxy_info:
  author: NovaCron
  description: A vault (backup server) for NovaCron VMs
  license: LicenseRef-See-README
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
dependencies: []
