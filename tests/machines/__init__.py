"""End-to-end stories on emulated machines with KVM, AppArmor and NFS: `./dev test --machines`.

A machine is a stock Debian under QEMU's emulator, whose CPU offers AMD's virtualization. Each stage
of its making is cached: `debian_root.py`, `installation.py`, `snapshots.py`. `cluster.py` resumes
the snapshots, and `sources.py` brings them up to date with this tree.
"""
