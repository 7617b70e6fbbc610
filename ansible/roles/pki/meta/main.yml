---
galaxy_info:
  author: NovaCron
  description: CAs and certificates of a NovaCron cluster
  license: LicenseRef-See-README
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
dependencies: []
