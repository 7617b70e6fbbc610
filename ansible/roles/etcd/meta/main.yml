---
galaxy_info:
  author: NovaCron
  description: A member of the etcd cluster that holds a NovaCron cluster's records
  license: LicenseRef-See-README
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
dependencies: []
