"""Lets the agent and QEMU reach each other's sockets, for backups and restores."""

from __future__ import annotations

import getpass
import os
from collections.abc import Iterator
from pathlib import Path

from agent.doctor import APPARMOR, QEMU_DIR
from agent.relay.settings import QEMU_SOCKETS_DIR
from shared.derived.findings import Finding, warning
from shared.runtime import durable_files
from standalone.cell import QEMU_GROUP

# The same files, rules and markers as in the Ansible role `agent`, which explains them.
RULE_FILES = ("local/abstractions/libvirt-qemu", "abstractions/libvirt-qemu.d/novacron")
RULES = (
    f"{QEMU_SOCKETS_DIR}/* rw,",
    "/{data,mnt,srv,tank,var/lib}/{,**/}novacron-*.@{profile_name} rk,",
)


def allow_in_apparmor(profiles: Path = APPARMOR) -> None:
    """Add the rules to QEMU's AppArmor profile, and keep the administrator's own rules."""
    for file in _files_without_rules(profiles):
        file.parent.mkdir(parents=True, exist_ok=True)
        block = "\n".join(("", "# BEGIN NovaCron", *RULES, "# END NovaCron", ""))
        durable_files.replace(file, _content(file) + block.encode(), 0o644)


def missing_rights() -> Iterator[Finding]:
    """Report what root has to grant once to a user who runs the cluster."""
    user = getpass.getuser()
    if QEMU_DIR.exists() and QEMU_DIR.stat().st_gid not in (os.getegid(), *os.getgroups()):
        yield warning(
            "backups",
            f"{user} cannot read disks from QEMU",
            f"sudo usermod --append --groups {QEMU_GROUP} {user}, and log in again",
        )
    if not os.access(QEMU_SOCKETS_DIR, os.W_OK):
        file = "/etc/tmpfiles.d/novacron-agent.conf"
        yield warning(
            "restores and imports",
            f"{user} cannot create sockets for QEMU in {QEMU_SOCKETS_DIR}",
            f"echo 'd {QEMU_SOCKETS_DIR} 0710 {user} {QEMU_GROUP}' | sudo tee {file} && "
            f"sudo systemd-tmpfiles --create {file}",
        )
    if files := _files_without_rules(APPARMOR):
        yield warning(
            "restores and imports",
            "QEMU's AppArmor profile does not allow disks from a vault",
            f"sudo mkdir -p {' '.join(str(file.parent) for file in files)} && "
            f"printf '%s\\n' '{RULES[0]}' '{RULES[1]}' | sudo tee -a {' '.join(map(str, files))}",
        )


def _files_without_rules(profiles: Path) -> list[Path]:
    if not (profiles / "abstractions/libvirt-qemu").exists():
        return []
    files = (profiles / name for name in RULE_FILES)
    return [file for file in files if not all(rule.encode() in _content(file) for rule in RULES)]


def _content(file: Path) -> bytes:
    return file.read_bytes() if file.exists() else b""
