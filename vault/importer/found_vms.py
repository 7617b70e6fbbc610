"""Puts together what a VM's definition says and what its host knows."""

import shutil
from typing import Any, Dict, List, Mapping, Optional, Sequence, Tuple

from vault.importer import programs
from vault.importer.frames import SourceRequestFailed
from vault.importer.host import OFF, PAUSED, RUNNING, UNKNOWN, Host, VmState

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


def read_guests(
    host: Host,
    keys: Sequence[str],
    uuids: Optional[Mapping[str, str]] = None,
    is_decided: bool = True,
) -> Dict[str, Dict[str, Any]]:
    """Return the ``OldGuest`` of each of these VMs, unless it is gone for certain.

    With ``uuids``, missing VMs are searched. What is found may be a copy, so it counts as off only
    with the import's note, and never for a request on which the right to run depends. A VM is
    also gone if its key now belongs to a VM with another UUID.
    """
    states = host.states(keys) if keys else {}
    states = {
        key: state
        for key, state in states.items()
        if not is_another_vm(host, key, state, (uuids or {}).get(key, ""))
    }
    missing = {key: (uuids or {}).get(key, "") for key in keys if key not in states}
    for key, found in (host.find_again(missing) if missing and uuids is not None else {}).items():
        twins = found.values()
        if any(twin.power in (RUNNING, PAUSED) for twin in twins):
            states[key] = VmState("", RUNNING)
        elif twins and not is_decided and all(t.power == OFF and t.has_lock for t in twins):
            states[key] = VmState("", OFF)
    unknown = VmState("", UNKNOWN)
    return {
        key: states.get(key, unknown).guest()
        for key in keys
        if key in states or not host.is_gone(key)
    }


def is_another_vm(host: Host, key: str, state: VmState, uuid: str) -> bool:
    """Return whether the VM that has a key is proven not to be the one with ``uuid``."""
    return not _OUT_OF_REACH & set(dict(state.obstacles)) and host.is_replaced(key, uuid)


def find_successor(host: Host, key: str, uuid: str) -> Optional[Tuple[str, VmState]]:
    """Return the new key and the state of a missing VM, for a rollback; None if there is none.

    The import's note proves that a VM is no copy from before the cutover. A guest that runs, or
    that only a person can start, needs no proof. Raises SourceRequestFailed if it may be another.
    """
    twins = host.find_again({key: uuid}).get(key, {}) if uuid else {}
    running = [(new_key, twin) for new_key, twin in twins.items() if twin.power == RUNNING]
    if running or not twins:
        return running[0] if running else None
    new_key, twin = next(iter(twins.items()))
    if len(twins) > 1:
        names = ", ".join(sorted(other.name for other in twins.values()))
        why = f"{len(twins)} VMs have its UUID ({names})"
    elif not (twin.has_lock or twin.lockless or twin.power == UNKNOWN):
        why = f"{twin.name} has its UUID, but lacks NovaCron's note, and may be an older copy"
    else:
        return new_key, twin
    raise SourceRequestFailed(
        f"the source VM is no longer registered, and {why}: once the imported VM is off, power the "
        "right VM on at the source, and run novacron import back"
    )
