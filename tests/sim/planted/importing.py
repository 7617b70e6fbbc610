"""Bugs planted in imports."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.cluster_backup import restoration
from controlplane.features.backups.simulated_sources import SimulatedSources
from controlplane.features.imports.commands import rollback as way_back
from controlplane.features.imports.commands.starts import handover_of
from controlplane.features.imports.sagas import rollback
from controlplane.features.imports.sagas.source_jobs import SourceCalls
from shared.errors import Unavailable
from shared.messages.source_vms import OldGuest, OldPower
from shared.model import Vm


@contextlib.contextmanager
def way_back_does_not_wait() -> Iterator[None]:
    """The old guest is started as soon as the one here was asked to shut down."""
    with contextlib.ExitStack() as planted:
        for module in (way_back, rollback):
            planted.enter_context(patch.object(module, "why_not_ended", lambda *_: ""))
        yield


def silent_source_is_off() -> AbstractContextManager[Any]:
    """A source that does not answer the last question counts as one that says "off"."""
    poll_guest = SourceCalls.poll_guest

    async def hopeful(visit: Any) -> OldGuest:
        try:
            return await poll_guest(visit)
        except Unavailable:
            operation = visit._context.operation
            if operation.phase != "use":
                raise
            return OldGuest(power=OldPower.OFF, locked=True, stamp=handover_of(operation).stamp)

    return patch.object(SourceCalls, "poll_guest", hopeful)


def stamps_are_not_compared() -> AbstractContextManager[Any]:
    """An old guest that is off again counts as one that has not run since its disks were copied."""
    poll_guest = SourceCalls.poll_guest

    async def forgetful(visit: Any) -> OldGuest:
        guest, operation = await poll_guest(visit), visit._context.operation
        if operation.phase != "use":
            return guest
        return replace(guest, stamp=handover_of(operation).stamp)

    return patch.object(SourceCalls, "poll_guest", forgetful)


def late_orders_are_carried_out() -> AbstractContextManager[Any]:
    """The vault carries out an order for an old guest, although it has had a later one."""
    return patch.object(SimulatedSources, "admit", lambda *_: None)


def restore_holds_no_import() -> AbstractContextManager[Any]:
    """A restored control plane trusts what its backup says of the right to run."""
    convert = restoration.restored_vm

    def trusting(vm: Vm, *more: Any) -> Vm:
        return replace(convert(vm, *more), old_self=vm.old_self)

    return patch.object(restoration, "restored_vm", trusting)
