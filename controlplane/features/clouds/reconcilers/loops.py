"""Runs a loop for each cloud on the leader, so that no provider can delay another."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.operations import RELEASE
from controlplane.features.clouds.artifacts import artifacts_of, stray_artifacts
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.clouds import NoteCloud
from controlplane.features.clouds.commands.progress import TAG_STAYS, MarkStale, RemoveCloudVm
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.reconcilers.artifacts import ArtifactCleaner
from controlplane.features.clouds.reconcilers.inventory import (
    VMS_AT_ONCE,
    Inventory,
    now_s,
    submit_all,
)
from controlplane.features.clouds.reconcilers.requests import RequestSender
from controlplane.features.clouds.secret import account_of
from controlplane.features.clouds.tags import orphans, tag_prefix
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import (
    CloudNotAsked,
    CloudRefused,
    CloudThrottled,
    CloudUnreachable,
    LeadershipLost,
    NotFound,
    NovacronError,
    StateConflict,
)
from shared.model import Operation, Record, Vm
from shared.providers.port import CloudApi, Instance, Providers
from shared.records.clouds import Cloud, CloudStatus
from shared.runtime.retry import backoff_delay

log = logging.getLogger(__name__)

# A cloud in which nothing changes is written this often, so that a new leader knows an "as of".
LISTED_AT_PRECISION = timedelta(minutes=10)
# Bounds the cloud's record; ``cloud show`` has them all.
ORPHANS_MAX = 100


async def run_clouds(term: TermParts) -> None:
    """Keep a loop running for each cloud. Without clouds, nothing is polled."""
    loops: dict[str, CloudLoop] = {}
    added = asyncio.Event()

    def wake(before: Record | None, after: Record | None) -> None:
        if type(after) is Cloud:
            added.set()
            if isinstance(before, Cloud) and after.id in loops:
                loops[after.id].note_change(before, after)
        elif loops and type(after) is Vm and after.cloud and after.cloud.cloud in loops:
            loops[after.cloud.cloud].wake.set()  # Each request writes its VM.
        elif after is None and type(before) is Operation and before.saga is not None:
            for loop in loops.values():
                loop.note_end(before)

    term.state.observe(wake)
    try:
        async with asyncio.TaskGroup() as tasks:
            while True:
                added.clear()
                cloud_ids = {stored.record.id for stored in term.state.all_of(Cloud)}
                for cloud_id in loops.keys() - cloud_ids:
                    del loops[cloud_id]
                for cloud_id in sorted(cloud_ids - loops.keys()):
                    loops[cloud_id] = CloudLoop(term, cloud_id)
                    tasks.create_task(loops[cloud_id].run())
                await added.wait()
    finally:
        term.state.unobserve(wake)


class CloudLoop:
    """Makes one call at a time: a poll when it is due, then the next step of each operation."""

    def __init__(self, term: TermParts, cloud_id: str) -> None:
        self._term = term
        self._cloud_id = cloud_id
        self._pace = term.ports[Pace]
        self._inventory = Inventory(term, cloud_id, self._pace)
        self._cleaner = ArtifactCleaner(term, cloud_id, self._pace.new_gone_after_s)
        self.wake = asyncio.Event()
        self._failures = 0
        self._has_garbage = False
        self._failing_since_s = math.inf
        self._retry_at_s = self._poll_at_s = self._audit_at_s = -math.inf
        self._listed_at: datetime | None = None
        # By operation: its failures in a row, and when its next step is due.
        self._due: dict[str, tuple[int, float]] = {}

    def note_change(self, before: Cloud, after: Cloud) -> None:
        if (before.secret, before.read_only) != (after.secret, after.read_only):
            self._retry_at_s = self._poll_at_s = -math.inf
            self.wake.set()

    def note_end(self, operation: Operation) -> None:
        cloud = self._term.state.find(Cloud, self._cloud_id)
        if cloud is not None and artifacts_of(cloud, operation.id):
            self._has_garbage = True
            self.wake.set()

    async def run(self) -> None:
        """Run until the cloud is deleted, or the term ends."""
        while (cloud := self._term.state.find(Cloud, self._cloud_id)) is not None:
            self.wake.clear()
            try:
                await self._pass(cloud)
            except LeadershipLost:
                return
            except Exception as error:
                # Whatever a provider answers must not end the term, which local VMs depend on.
                bug = None if isinstance(error, NovacronError) else error
                log.warning("cloud %s: a pass failed: %s", cloud.name, error, exc_info=bug)
                await asyncio.sleep(self._pace.busy_poll_s)
            due_s = min((self._poll_at_s, *(at_s for _, at_s in self._due.values())))
            wait_s = min(max(self._retry_at_s, due_s) - now_s(), self._pace.stale_after_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, wait_s)):
                    await self.wake.wait()

    async def _pass(self, cloud: Cloud) -> None:
        if now_s() >= self._retry_at_s:
            try:
                api = self._api(cloud)
                if self._failures or self._has_garbage or now_s() >= self._poll_at_s:
                    await self._poll(api)
                await self._advance(cloud, api)
            except (CloudUnreachable, CloudRefused) as error:
                await self._note_failure(cloud, error)
        if self._failures:
            await self._while_failing(cloud)

    def _api(self, cloud: Cloud) -> CloudApi:
        try:
            account = account_of(self._term.encryptor, cloud)
        except NovacronError as error:
            raise CloudNotAsked(str(error)) from error
        return self._term.ports[Providers].api(account)

    def _operations(self) -> list[tuple[Operation, Vm]]:
        state = self._term.state
        vms = (vm for vm in state.vms_at(self._cloud_id) if state.operation_ids_on(vm.id))
        found = ((state.newest_operation_on(vm.id), vm) for vm in vms)
        return sorted(((op, vm) for op, vm in found if op), key=lambda pair: pair[0].id)

    async def _poll(self, api: CloudApi) -> None:
        self._has_garbage = False
        instances = await self._inventory.poll(api)
        await self._cleaner.clean(api, instances)
        self._listed_at = now = self._term.clock.now()
        is_busy = bool(self._operations())
        self._poll_at_s = now_s() + (self._pace.busy_poll_s if is_busy else self._pace.poll_s)
        status = self._status()
        if status.listed_at is None or abs(now - status.listed_at) >= LISTED_AT_PRECISION:
            status = replace(status, listed_at=now)
        if now_s() >= self._audit_at_s:
            status = await self._with_orphans(api, status, instances)
        self._failing_since_s = math.inf
        if not is_busy:
            self._failures = 0
        await self._write(status if is_busy else _without_problem(status))

    async def _with_orphans(
        self, api: CloudApi, status: CloudStatus, instances: tuple[Instance, ...]
    ) -> CloudStatus:
        state = self._term.state
        prefix, vms = tag_prefix(state.cluster()), list(state.vms_at(self._cloud_id))
        self._audit_at_s = now_s() + self._pace.poll_s
        try:
            resources = await api.resources()
        except (CloudUnreachable, CloudRefused):
            return status  # Instances can still be managed, and the last findings stay.
        found = [*orphans(prefix, vms, instances, resources.items)]
        if (cloud := state.find(Cloud, self._cloud_id)) is not None:
            found += stray_artifacts(state, cloud, prefix, instances, resources.items)
        unlisted = {kind.value for kind in resources.unlisted}
        found += [orphan for orphan in status.orphans if orphan.kind in unlisted]
        return replace(status, orphans=tuple(sorted(found, key=lambda o: o.id)[:ORPHANS_MAX]))

    async def _advance(self, cloud: Cloud, api: CloudApi) -> None:
        sender = RequestSender(self._term, cloud, api, self._inventory, self._pace)
        operations, state = self._operations(), self._term.state
        self._due = {op.id: self._due.get(op.id, (0, now_s())) for op, _ in operations}
        problem: Exception | None = None
        for operation, vm in operations:
            failures, at_s = self._due[operation.id]
            if now_s() < at_s:
                continue
            # Earlier calls of this pass may have taken long.
            current, vm = state.find(Operation, operation.id), state.find(Vm, vm.id) or vm
            try:
                if current is not None:
                    await sender.advance(current, vm)
            except (NotFound, StateConflict) as changed:
                log.debug("cloud %s: %s waits: %s", cloud.name, operation.id, changed)
            except (CloudNotAsked, LeadershipLost):
                raise
            except Exception as error:
                # This may concern one request only, which must not hold up the others.
                self._due[operation.id] = failures + 1, now_s() + self._delay_s(failures + 1)
                problem = error
                break
            self._due[operation.id] = 0, now_s() + self._pace.busy_poll_s
        if sender.has_sent or problem:
            self._poll_at_s = now_s()
        elif operations:
            self._poll_at_s = min(self._poll_at_s, now_s() + self._pace.busy_poll_s)
        self._failures = 0
        if problem is not None:
            await self._write(self._with_problem(cloud, problem))
        elif not any(failures for failures, _ in self._due.values()):
            await self._write(_without_problem(self._status()))

    def _delay_s(self, failures: int) -> float:
        return backoff_delay(failures, self._pace.retry_s, self._pace.retry_max_s)

    async def _note_failure(self, cloud: Cloud, error: NovacronError) -> None:
        self._failures += 1
        self._failing_since_s = min(self._failing_since_s, now_s())
        self._retry_at_s = self._poll_at_s = now_s() + self._delay_s(self._failures)
        await self._write(self._with_problem(cloud, error))

    def _with_problem(self, cloud: Cloud, error: Exception) -> CloudStatus:
        status, summary = self._status(), "cannot be called"
        if isinstance(error, CloudThrottled):
            summary = "is throttling requests"
        elif type(error) is CloudUnreachable:
            summary = "does not answer"
        if status.summary == summary:
            return status  # Messages may differ each time, by a request id.
        bug = None if isinstance(error, NovacronError) else error
        log.warning("cloud %s %s: %s", cloud.name, summary, error, exc_info=bug)
        since = status.problem_since or self._term.clock.now()
        return replace(
            status, problem=str(error) or repr(error), summary=summary, problem_since=since
        )

    async def _while_failing(self, cloud: Cloud) -> None:
        """Once polls have failed for a while, mark VMs as stale, and let releases end."""
        if now_s() - self._failing_since_s < self._pace.stale_after_s:
            return
        releases = (op for op, _ in self._operations() if op.kind == RELEASE)
        removals = [RemoveCloudVm(operation_id=op.id, notes=(TAG_STAYS,)) for op in releases]
        await submit_all(self._term, removals)
        as_of = self._listed_at or cloud.status.listed_at or cloud.created_at
        vms = self._term.state.vms_at(cloud.id)
        fresh = sorted(vm.id for vm in vms if instance_of(vm).as_of is None)
        for start in range(0, len(fresh), VMS_AT_ONCE):
            part = fresh[start : start + VMS_AT_ONCE]
            await submit_all(self._term, [MarkStale(vm_id=vm_id, as_of=as_of) for vm_id in part])

    def _status(self) -> CloudStatus:
        cloud = self._term.state.find(Cloud, self._cloud_id)
        return CloudStatus() if cloud is None else cloud.status

    async def _write(self, status: CloudStatus) -> None:
        if status != self._status():
            await self._term.applier.submit(NoteCloud(cloud_id=self._cloud_id, status=status))


def _without_problem(status: CloudStatus) -> CloudStatus:
    return replace(status, problem="", summary="", problem_since=None)
