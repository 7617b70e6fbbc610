"""Puts together what a VM's definition says and what its host knows."""

import shutil
from typing import Any, Dict, List, Sequence

from vault.importer import programs
from vault.importer.host import UNKNOWN, Host, VmState

NO_QEMU_NBD = (
    "the host has no qemu-nbd: install qemu-utils (on RHEL and SUSE: qemu-img, qemu-tools)"
)
# With these, the host has no definition to read.
_OUT_OF_REACH = {"container", "other_node", "unreadable"}


def describe_all(host: Host, states: Dict[str, VmState]) -> List[Dict[str, Any]]:
    """Return each VM as a ``FoundVm``; one that cannot be read has that as its obstacle."""
    keys = [key for key, state in states.items() if not _OUT_OF_REACH & set(dict(state.obstacles))]
    host.prepare(keys)
    described = programs.for_each(keys, host.describe)
    has_reader = not host.uses_qemu_nbd or shutil.which("qemu-nbd") is not None
    vms = []
    for key, state in states.items():
        vm: Dict[str, Any] = {"name": state.name}
        obstacles = [*state.obstacles, *([state.start_risk] if state.start_risk else [])]
        found = described.get(key)
        if isinstance(found, Exception):
            obstacles.append(("unreadable", f"its definition or its disks cannot be read: {found}"))
        elif found is not None:
            vm.update(found.vm)
        if not has_reader:
            obstacles.append(("no_qemu_nbd", NO_QEMU_NBD))
        codes = {each["code"] for each in vm.get("obstacles", ())}
        added = [{"code": code, "message": text} for code, text in obstacles if code not in codes]
        vm.update(key=key, guest=state.guest(), obstacles=[*vm.get("obstacles", ()), *added])
        vms.append(vm)
    return vms


def read_guests(host: Host, keys: Sequence[str]) -> Dict[str, Dict[str, Any]]:
    """Return the ``OldGuest`` of each of these VMs, unless it is gone for certain."""
    states = host.states(keys) if keys else {}
    unknown = VmState("", UNKNOWN)
    return {
        key: states.get(key, unknown).guest()
        for key in keys
        if key in states or not host.is_gone(key)
    }
