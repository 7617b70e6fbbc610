---
galaxy_info:
  author: NovaCron
  description: Prometheus and Alertmanager for a NovaCron cluster
  license: LicenseRef-See-README
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
dependencies: []
