---
galaxy_info:
  author: NovaCron
  description: The bonds, bridges and VLANs of a node, with automatic rollback
  license: LicenseRef-See-README
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
dependencies: []
