"""Keeps a guest's QEMU from writing to backing files that a helper changes. Blocks.

That QEMU has their old metadata cached, so another tool's block commit or deletion of a checkpoint
would corrupt them. A *pin* opens such a file once more, read-only, and its lock refuses writers. It
is named after libvirt's node of the file, and is removed once a pivot or a detach has closed that.
"""

from __future__ import annotations

import json
from typing import Any

import libvirt

from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.storage.qcow2_header import path_in

PIN_PREFIX = "pin-"


def pin(guest: libvirt.virDomain, path: str) -> None:
    nodes = ask_qemu(guest, "query-named-block-nodes", flat=True)
    names = {node["node-name"] for node in nodes}
    for node in nodes:
        name = node["node-name"]
        is_libvirts = node["drv"] == "file" and not name.startswith(PIN_PREFIX)
        if is_libvirts and node["file"] == path and PIN_PREFIX + name not in names:
            file = {"driver": "file", "filename": path, "node-name": f"{PIN_PREFIX}{name}.f"}
            options = {"node-name": PIN_PREFIX + name, "read-only": True, "backing": None}
            options |= encryption_of(guest, path)
            ask_qemu(guest, "blockdev-add", driver="qcow2", file=file, **options)


def encryption_of(domain: libvirt.virDomain, path: str) -> dict[str, Any]:
    """Return the options with which a QEMU opens one of its files again, if that is encrypted.

    They name the secret that libvirt has given it for this file, so the agent needs no key.
    """
    for node in ask_qemu(domain, "query-named-block-nodes", flat=True):
        if node["drv"] == "qcow2" and node["file"].startswith("json:"):
            options = json.loads(node["file"].removeprefix("json:"))
            secret = options.get("encrypt.key-secret")
            if secret and path_in(node["file"]) == path and node["node-name"].startswith("libvirt"):
                return {"encrypt": {"format": "luks", "key-secret": secret}}
    return {}


def remove_unneeded(guest: libvirt.virDomain) -> None:
    nodes = ask_qemu(guest, "query-named-block-nodes", flat=True)
    names = {node["node-name"] for node in nodes}
    for name in (node["node-name"] for node in nodes if node["drv"] == "qcow2"):
        if name.startswith(PIN_PREFIX) and name.removeprefix(PIN_PREFIX) not in names:
            ask_qemu(guest, "blockdev-del", **{"node-name": name})
