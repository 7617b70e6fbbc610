"""Finds the VM that a request names at its source, also one that consists of several disks."""

from __future__ import annotations

from collections.abc import Sequence

from controlplane.features.imports.commands.copies import import_at
from controlplane.features.imports.schemas import NewImport
from controlplane.features.imports.services.sources import source_vms
from controlplane.services.context import Context
from controlplane.services.scope import shown
from shared.errors import FieldError, NotFound, ValidationFailed
from shared.messages.source_vms import BARE_DISK, KEY_SEPARATOR, FoundVm, keys_in
from shared.records.imports import Import, ImportSource

# A source cuts off longer texts.
KEY_MAX = 1000


async def find_vm(context: Context, source: ImportSource, wanted: str) -> FoundVm:
    """Return the VM of a key, or the only one of a name. Raises NotFound, ValidationFailed."""
    return _only(await source_vms(context, source, wanted), source, wanted)


async def find_vm_to_copy(
    context: Context, source: ImportSource, new: NewImport
) -> tuple[FoundVm, Import | None]:
    """Return a VM with the disks that a request or its import names, and that import.

    Raises NotFound, ValidationFailed.
    """
    listed = await source_vms(context, source, new.vm, *(new.disks or ()))
    found = _only(listed, source, new.vm)
    known = import_at((each.record for each in context.state.all_of(Import)), source.id, found.key)
    key = found.key
    if new.disks is not None:
        key = _joined_key(listed, found, new.disks)
    elif known is not None and KEY_SEPARATOR not in key:
        key = known.key
    return (found if key == found.key else await find_vm(context, source, key)), known


def _matches(listed: Sequence[FoundVm], wanted: str) -> list[FoundVm]:
    single = (vm for vm in listed if KEY_SEPARATOR not in vm.key)
    return [vm for vm in listed if wanted in (vm.key, vm.path)] or [
        vm for vm in single if vm.name == wanted
    ]


def _ambiguous(pointer: str, matches: Sequence[FoundVm]) -> FieldError:
    keys, what = (
        ", ".join(vm.path or vm.key for vm in matches),
        "path" if matches[0].path else "key",
    )
    called = f"{len(matches)} VMs at the source are named {matches[0].name!r}"
    return FieldError(pointer, "ambiguous", f"{called}: select one by its {what} ({keys})")


def _only(listed: Sequence[FoundVm], source: ImportSource, wanted: str) -> FoundVm:
    matches = _matches(listed, wanted)
    if not matches:
        raise NotFound(
            f"{source.name!r} has no VM {shown(wanted)}: see novacron import source vms "
            f"{source.name}"
        )
    if len(matches) > 1:
        raise ValidationFailed((_ambiguous("/vm", matches),))
    return matches[0]


def _joined_key(listed: Sequence[FoundVm], first: FoundVm, disks: Sequence[str]) -> str:
    """Return the key of a bare disk with further ones. Raises ValidationFailed."""
    keys, faults = keys_in(first.key)[:1], []
    if disks and first.kind != BARE_DISK:
        message = f"{first.name!r} has a definition file that lists its disks: add the disk there"
        faults.append(FieldError("/disks", "not_allowed", message))
    for number, wanted in enumerate(disks):
        pointer = f"/disks/{number}"
        matches = [vm for vm in _matches(listed, wanted) if vm.kind == BARE_DISK]
        if not matches:
            message = f"there is no bare disk {shown(wanted)}: see novacron import source vms"
            faults.append(FieldError(pointer, "not_found", message))
        elif len(matches) > 1:
            faults.append(_ambiguous(pointer, matches))
        elif matches[0].key in keys:
            message = f"{matches[0].key} is specified twice: specify each disk once"
            faults.append(FieldError(pointer, "duplicate", message))
        else:
            keys.append(matches[0].key)
    key = KEY_SEPARATOR.join(keys)
    if len(key) > KEY_MAX:
        message = f"the paths of its disks have more than {KEY_MAX} characters: shorten them"
        faults.append(FieldError("/disks", "too_long", message))
    if faults:
        raise ValidationFailed(tuple(faults))
    return key
