"""Keeps what a lab's agents found out about KVM for later nodes: a probe that fails takes five
seconds of a processor, at each boot of each node.

Agents take it for what they found before they were started again. They do probe in the first lab
after the machine has booted, on full nodes, and in `tests/contract/test_libvirt_driver.py`.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from agent.kvm.state import ProbeResult, probe_file, read_finding
from tests.lab.layout import AGENT_UID, SLOT
from tests.machine_cache import MACHINE_CACHE

_KEPT = MACHINE_CACHE / "lab" / "virtualization.json"
_MACHINE_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def share_finding(state_dir: Path, boot_id: str) -> None:
    """Give an agent that is not running yet what an earlier one has found out, if any has."""
    _copy(_KEPT, _MACHINE_BOOT_ID.read_text().strip(), probe_file(state_dir), boot_id)


def store_and_reprobe(state_dir: Path, boot_id: str) -> None:
    """Keep what an agent has found out, for as long as the machine runs."""
    _KEPT.parent.mkdir(parents=True, exist_ok=True)
    draft = _KEPT.with_name(f"virtualization.{SLOT}")
    if _copy(probe_file(state_dir), boot_id, draft, _MACHINE_BOOT_ID.read_text().strip()):
        draft.rename(_KEPT)


def _copy(source: Path, boot_id: str, target: Path, new_boot_id: str) -> bool:
    found = read_finding(source, boot_id)
    if found is None:
        return False
    result = ProbeResult(boot_id=new_boot_id, virtualization=found.virtualization, kvm=found)
    target.write_bytes(msgspec.json.encode(result))
    os.chown(target, AGENT_UID, AGENT_UID)
    return True
