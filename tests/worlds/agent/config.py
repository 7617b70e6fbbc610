"""Shares the fixtures of ``tests/unit/agent/test_config.py``."""

from __future__ import annotations

NODE = """
node_name = "n1"
address = "192.0.2.1"
controlplane = ["192.0.2.2:8444"]
[tls]
ca = "/ca"
certificate = "/certificate"
key = "/key"
"""
