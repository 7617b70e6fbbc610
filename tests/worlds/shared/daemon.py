"""Shares the fixtures of ``tests/unit/shared/runtime/test_daemon.py``."""

from __future__ import annotations

AGENT = """\
node_name = "n1"
address = "10.88.0.11"
controlplane = ["10.88.0.1:8444"]
[tls]
ca = "/ca"
certificate = "/certificate"
key = "/key"
"""
