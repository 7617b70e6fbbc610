"""Shares the fixtures of ``tests/unit/core/services/resources/test_ssh_keys.py``."""

from __future__ import annotations

# Of a key pair that ssh-keygen made for this test, with the fingerprint that it told.
PUBLIC_KEY = (
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILyiPIeDaj2i7aWXtWpb98kUXKKcdEUF8bkGyrjeuYv0 ada@home"
)
FINGERPRINT = "SHA256:nTqWh1CSRQAYIsCoahQ24DlcDkRPNH/GgtsptQ1Ghaw"
