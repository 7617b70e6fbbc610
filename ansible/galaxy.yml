---
namespace: novacron
name: cluster
version: 0.8.0
readme: README.md
authors:
  - NovaCron
description: Installs and upgrades NovaCron, and manages its VMs and nodes
tags:
  - infrastructure
  - virtualization
  - kvm
  - libvirt
build_ignore:
  - inventories
