"""Decides with which settings a container VM may run when it returns to an earlier root disk.

An old image must never start with a later image's settings: with other mount paths, it would write
its data to the overlay, which each boot formats (docs/decisions/0080-containers.md). Pure.
"""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import Vm
from shared.parts.containers import ContainerSpec
from shared.records.standbys import StandbyCopy

_ENVIRONMENT = "environment"
_PLAIN_FIELDS = ("entrypoint", "args", "user", "workdir", "stop_signal")


def differing_settings(then: ContainerSpec, seed: str | None, vm: Vm) -> list[str]:
    """Return which settings of a VM differ from earlier ones; ``seed`` had their environment."""
    now = vm.spec.container or ContainerSpec()
    names = [name for name in _PLAIN_FIELDS if getattr(then, name) != getattr(now, name)]
    if set(then.mounts) != set(now.mounts):
        mounts = " ".join(f"{mount.disk}:{mount.path}" for mount in then.mounts)
        names.append(f"mounts (then {mounts or 'none'})")
    return [*names, _ENVIRONMENT] if seed != vm.seed else names


def has_same_image(then: Vm, now: Vm) -> bool:
    """Return whether a container VM is known to have had the same image at two times."""
    before, after = (
        [origin.image for origin in vm.origins if origin.disk == root.name and root.source]
        for vm in (then, now)
        for root in vm.spec.disks[:1]
    )
    return bool(before) and before == after


def stays_stopped(name: str, why: str) -> str:
    return (
        f"the VM stays stopped, because its image may be an earlier one, and {why}: check its "
        f"settings (novacron vm set {name}), then run novacron vm start {name}"
    )


def settings_for_copy(copy: StandbyCopy, vm: Vm) -> tuple[ContainerSpec | None, str]:
    """Return a VM's settings after a start from a standby copy, and why it must stay stopped.

    The values of an earlier environment are deleted with their seed, so they cannot return.
    """
    now, then = vm.spec.container, copy.container
    if now is None or vm.disks.rewound <= copy.change:
        return now, ""
    if then is None:
        return now, stays_stopped(
            vm.name, "the copy has no record of its mounts and other settings"
        )
    copied = {(disk.name, disk.volume) for disk in copy.disks}
    present = {disk.name for disk in vm.spec.disks if (disk.name, disk.volume) in copied}
    if any(mount.disk not in present for mount in then.mounts):
        differences = ", ".join(differing_settings(then, copy.seed, vm))
        why = f"a disk that it mounted is gone (changed settings: {differences or 'none'})"
        return now, stays_stopped(vm.name, why)
    why = stays_stopped(vm.name, f"its {_ENVIRONMENT} has changed since")
    return replace(then, env=now.env), "" if copy.seed == vm.seed else why
