"""Shares the fixtures of ``tests/unit/shared/text/test_machine_addresses.py``."""

from __future__ import annotations

GOOD = ("10.0.0.17", "fd00::11", "kvm1", "kvm-1.example.org", "KVM1.example.org", "1and1.example")
BAD = {
    "10.0.0.17:8445": "ends with a port",
    "kvm1:8445": "ends with a port",
    "[fd00::11]": "is in brackets",
    "https://kvm1": "is a URL",
    "fe80::1%eth0": "is a link-local address",
    "0.0.0.0": "does not identify one machine",
    "10.0.0.300": "neither an IP address nor a DNS name",
    "kvm_1": "neither an IP address nor a DNS name",
    "": "neither an IP address nor a DNS name",
}
