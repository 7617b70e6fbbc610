"""Bugs by which a restore of the control plane, or a wrong clock, costs data."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.cluster_backup import restoration
from controlplane.commands.cluster import recover_vms
from controlplane.commands.forwardable import feature_of
from controlplane.reconcilers.cluster.clock_watch import ClockJudge
from controlplane.store import applier


def loop_bypasses_the_guard() -> AbstractContextManager[Any]:
    """The commands of the expiry's loop are not checked during a hold."""
    check = applier.check_holds

    def check_others(holds: Any, command: Any, *arguments: Any) -> None:
        if feature_of(getattr(command, "command", command)) != "expiry":
            check(holds, command, *arguments)

    return patch.object(applier, "check_holds", check_others)


def confirmation_survives_a_restore() -> AbstractContextManager[Any]:
    """A backup of a cluster whose restore was confirmed needs no confirmation."""
    finished = restoration._RestorationBuilder.finished

    def keep_confirmation(builder: Any, *arguments: Any) -> restoration.Restoration:
        made, earlier = finished(builder, *arguments), builder._cluster.restored
        if earlier is None:
            return made
        restored = replace(made.cluster.restored, awaits_review=earlier.awaits_review)
        return replace(made, cluster=replace(made.cluster, restored=restored))

    return patch.object(restoration._RestorationBuilder, "finished", keep_confirmation)


def recovered_vm_has_no_tpm() -> AbstractContextManager[Any]:
    """The recovery of a VM takes its TPM neither from its record copy nor from its node."""

    def without_tpm(transaction: Any, order: Any) -> Any:
        vm = order.copy.vm
        spec = replace(vm.spec, hardware=replace(vm.spec.hardware, tpm=False))
        copy = replace(order.copy, vm=replace(vm, spec=spec), tpm=None)
        seen = (replace(it, sighting=replace(it.sighting, tpm_generation=0)) for it in order.seen)
        return recover(transaction, replace(order, copy=copy, seen=tuple(seen)))

    recover = recover_vms.recover
    return patch.object(recover_vms, "recover", without_tpm)


def leader_trusts_its_clock() -> AbstractContextManager[Any]:
    """No hold begins when the nodes' clocks contradict the leader's."""
    return patch.object(ClockJudge, "hold", lambda *_: None)
