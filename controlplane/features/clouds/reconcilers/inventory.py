"""Polls one cloud's instances, and decides which belong to VMs and which are gone."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable

from controlplane.commands.transaction import Command
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.progress import (
    MarkStale,
    ObserveInstance,
    is_settled_by,
    observed,
)
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.tags import created_for
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.model import Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import CloudApi, Instance

# Bounds a poll of a provider that omits many instances.
LOOKUPS_MAX = 50
# VMs that are compared before other tasks run: about 2 ms.
VMS_AT_ONCE = 50


def now_s() -> float:
    return asyncio.get_running_loop().time()


class Inventory:
    """Waits are timed by this leader, from when it first saw their cause.

    ``listed_s`` is when the last complete listing began.
    """

    def __init__(self, term: TermParts, cloud_id: str, pace: Pace) -> None:
        self._term = term
        self._cloud_id = cloud_id
        self._pace = pace
        self.listed_s = -math.inf
        self._missing_since_s: dict[str, float] = {}
        # By VM: its number of creation attempts, and when the last one can have no more effect.
        self._settles: dict[str, tuple[int, float]] = {}

    def is_absent(self, vm: Vm) -> bool:
        """Return whether a VM without an instance id is proven to have no instance."""
        launch = instance_of(vm).launch
        attempts = 0 if launch is None else launch.attempts
        if self._settles.get(vm.id, (0, 0.0))[0] != attempts:
            self._settles[vm.id] = attempts, now_s() + self._pace.settle_s
        return not attempts or self.listed_s >= self._settles[vm.id][1]

    async def poll(self, api: CloudApi) -> tuple[Instance, ...]:
        """List the instances, and record what has changed."""
        began_s, instances = now_s(), await api.instances()
        by_id = {instance.id: instance for instance in instances}
        vms = sorted(self._term.state.vms_at(self._cloud_id), key=lambda vm: vm.id)
        missing, unconfirmed = [], []
        for start in range(0, len(vms), VMS_AT_ONCE):
            seen: list[tuple[Vm, Instance | None]] = []
            for vm in vms[start : start + VMS_AT_ONCE]:
                known = instance_of(vm)
                found = by_id.get(known.id) if known.id else created_for(vm, instances)
                if found is not None:
                    self._missing_since_s.pop(vm.id, None)
                    seen.append((vm, found))
                elif known.state is InstanceState.GONE:
                    seen.append((vm, None))
                elif known.id:
                    missing.append(vm)
                else:
                    unconfirmed.append(vm)
            await self._record(seen)
            await asyncio.sleep(0)
        self.listed_s = began_s
        # Without an operation, as after a cluster restore, nothing creates their instances.
        lost = (vm for vm in unconfirmed if not self._term.state.newest_operation_on(vm.id))
        await self._record([(vm, None) for vm in lost if self.is_absent(vm)])
        for vm in self._term.rng.sample(missing, min(len(missing), LOOKUPS_MAX)):
            try:
                await self.fetch(api, vm)
            except CloudNotAsked:
                raise
            except (CloudUnreachable, CloudRefused):
                # This concerns one instance, and must not hold up the operations on others.
                if instance_of(vm).as_of is None:
                    await self._term.applier.submit(MarkStale(vm_id=vm.id, as_of=vm.updated_at))
                break
        waiting = {vm.id for vm in (*missing, *unconfirmed)}
        self._settles = {key: value for key, value in self._settles.items() if key in waiting}
        return instances

    async def fetch(self, api: CloudApi, vm: Vm, *, was_deleted: bool = False) -> Instance | None:
        """Fetch a VM's instance by its id, and record it. None does not prove that it is gone."""
        known = instance_of(vm)
        found = await api.instance(known.id)
        if found is None:
            wait_s = self._pace.gone_after_s if known.tagged else self._pace.new_gone_after_s
            missing_s = now_s() - self._missing_since_s.setdefault(vm.id, now_s())
            if not (was_deleted or missing_s >= wait_s):
                return None
        self._missing_since_s.pop(vm.id, None)
        await self._record([(vm, found)])
        return found

    async def _record(self, observations: Iterable[tuple[Vm, Instance | None]]) -> None:
        """Commit the observations that change a VM or end its operation."""
        term, now, commands = self._term, self._term.clock.now(), []
        for vm, seen in observations:
            after, operation = observed(vm, seen, now), term.state.newest_operation_on(vm.id)
            if after != vm or (operation and is_settled_by(operation, instance_of(after))):
                commands.append(ObserveInstance(vm_id=vm.id, seen=seen))
        await submit_all(term, commands)


async def submit_all(term: TermParts, commands: Iterable[Command[None]]) -> None:
    """Commit commands in few transactions. Raises the first error, after all have ended."""
    submits = map(term.applier.submit, commands)
    for result in await asyncio.gather(*submits, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
