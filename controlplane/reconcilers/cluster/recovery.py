"""Rebuilds the records after a restore of etcd, from all nodes' lists of domains.

If each node were asked once, both might miss a guest that migrates between them. So every node is
asked until no guest leaves it; from then on none can, since nodes refuse orders from before the
restore. Only then all nodes are asked again, and those answers are consistent. Nodes that connect
later, and undecided VMs, are checked in the same way until they are settled.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable, Iterable, Mapping

from controlplane.cluster_backup.record_copies import copy_query, open_copy
from controlplane.commands.cluster.found_deletions import newest_copy
from controlplane.commands.cluster.found_filters import may_have_filters
from controlplane.commands.cluster.found_removals import unused_disks
from controlplane.commands.cluster.found_snapshots import is_newer
from controlplane.commands.cluster.found_update import RecordFoundUpdate
from controlplane.commands.cluster.found_volumes import added_volume_ids
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.cluster.recovery import (
    EndRecovery,
    RecordNodeReport,
    SettleVm,
    StoredFiles,
)
from controlplane.commands.restored import is_recovering, must_tell
from controlplane.commands.transaction import Author
from controlplane.commands.vm.locate_vm import (
    Located,
    ReleasedDomain,
    ReportedDomain,
    is_stopped,
    locate,
)
from controlplane.commands.vm.recovered_nics import is_not_found
from controlplane.reconcilers.cluster.unrecorded_vms import UnrecordedVms
from controlplane.reconcilers.term_parts import TermParts
from controlplane.state.cluster_state import ClusterState
from shared.derived.disk_claims import incomplete_disks
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import (
    all_files,
    attempt_generation,
    disk_of_file,
    is_arriving,
    is_displaced,
)
from shared.errors import NodeUnreachable, NovacronError, Overloaded, StateConflict
from shared.journals.migration import EndState
from shared.journals.peers import Counterpart
from shared.messages.pools import ListPool, PoolListing
from shared.messages.queries import Query, QueryKind, Survey
from shared.model import Vm
from shared.records.cluster import Cluster
from shared.runtime.codec import pack, unpack
from shared.runtime.tracing import bound

log = logging.getLogger(__name__)

# A running agent has connected within this time (its back-off ends at 5 s, its hello at 15 s). This
# includes nodes that joined after the backup, which have no record.
WAIT_MIN_S = 20.0
# A late node is asked at this interval until no guest leaves it. Undecided VMs, and domains without
# a record, wait for a person, and are checked less often.
AGAIN_S = 5.0
SELDOM_S = 30.0
# A node lists 500 domains in a second.
ASKED_AT_ONCE_MAX = 50
SETTLED_AT_ONCE_MAX = 100
# All may be on one node, which takes 16 queries at once.
COPIES_AT_ONCE_MAX = 8

Surveys = Mapping[str, Survey]


class Recover:
    """Settles VMs during one term; it keeps nodes' answers for that term only."""

    name = "recovery"
    period_s = 1.0

    def __init__(self, term: TermParts, replicas: Callable[[], Iterable[str]]) -> None:
        self._term = term
        self._by = Author("leader")
        self._numbers = itertools.count(1)
        self._began_s: float | None = None
        self._next_s = 0.0
        self._seldom_s = 0.0
        # Nodes that no guest leaves any more, and the answers of all nodes since that is true of
        # all.
        self._quiet: set[str] = set()
        self._surveys: dict[str, Survey] = {}
        self._unrecorded = UnrecordedVms(term, replicas)
        self._copy_slots = asyncio.Semaphore(COPIES_AT_ONCE_MAX)
        self._last_logged: dict[str, str] = {}

    async def reconcile(self) -> None:
        cluster = self._term.state.cluster()
        if cluster is None or cluster.restored is None:
            return
        if self._began_s is None:
            self._began_s = asyncio.get_running_loop().time()
        if is_recovering(cluster):
            await self._recover(cluster)
        else:
            await self._catch_up(cluster)

    async def _recover(self, cluster: Cluster) -> None:
        awaited = [
            node_id
            for node_id, stored in self._term.state.nodes.items()
            if not stored.record.recovery.gone
        ]
        first = await self._ask(cluster, [each for each in awaited if each not in self._quiet])
        self._quiet.update(
            node_id for node_id, domain_report in first.items() if not _leaving(domain_report)
        )
        if wait := self._why_wait(awaited, first):
            self._surveys.clear()
            self._log_once("recovery", wait)
            return
        missing = [each for each in awaited if each not in self._surveys]
        self._surveys.update(await self._ask(cluster, missing))
        if any(each not in self._surveys for each in awaited):
            return
        reported = {node_id: self._surveys[node_id] for node_id in awaited}
        await self._record_marks(reported)
        try:
            await self._settle(self._term.state.unproven_vm_ids(), reported)
            await self._record_node_reports(cluster, reported)
            await self._term.applier.submit(EndRecovery(by=self._by))
        except StateConflict:
            self._surveys.clear()  # a node has rebooted, or joined, since it was asked
            raise
        log.info(
            "the recovery after the restore is complete: the VMs of %d nodes are recorded",
            len(reported),
        )

    def _why_wait(self, awaited: list[str], first: Surveys) -> str:
        """Return why the final round of questions must wait; empty when it need not."""
        leaving = sorted(
            vm_id for domain_report in first.values() for vm_id in _leaving(domain_report)
        )
        if leaving:
            return f"{', '.join(leaving)} are being migrated"
        unreported = sorted(self._name(each) for each in awaited if each not in self._quiet)
        if unreported:
            return f"{', '.join(unreported)} must first report their VMs"
        assert self._began_s is not None, "it has begun"
        waited_s = asyncio.get_running_loop().time() - self._began_s
        return "" if waited_s >= WAIT_MIN_S else "nodes without a record may still connect"

    async def _catch_up(self, cluster: Cluster) -> None:
        """Settle nodes that connected late, and VMs that are still undecided."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._next_s:
            return
        self._next_s = now_s + AGAIN_S
        unreported = [
            node_id
            for node_id in self._term.sessions.connected()
            if (stored := self._term.state.nodes.get(node_id)) is not None
            and must_tell(cluster, stored.record)
        ]
        vms, unproven = self._term.state.vms, self._term.state.unproven_vm_ids()
        held = [vm_id for vm_id in unproven if not is_displaced(vms[vm_id].record)]
        beside = [
            node_id
            for node_id, stored in self._term.state.nodes.items()
            if stored.record.recovery.unrecorded or stored.record.recovery.has_deleted
        ]
        if not unreported and (now_s < self._seldom_s or not (held or beside)):
            return
        self._seldom_s = now_s + SELDOM_S
        if not unreported and not held:
            await self._record_node_reports(cluster, await self._ask(cluster, beside))
            return
        before = await self._ask(cluster, self._term.sessions.connected())
        moving = {vm_id for domain_report in before.values() for vm_id in _leaving(domain_report)}
        surveys = await self._ask(cluster, before)
        late = {each: surveys[each] for each in unreported if each in surveys}
        late = {
            each: domain_report
            for each, domain_report in late.items()
            if not _leaving(before[each])
        }
        await self._record_marks({key: surveys[key] for key in unreported if key in surveys})
        await self._settle([vm_id for vm_id in held if vm_id not in moving], surveys)
        others = {seen.vm_id for domain_report in late.values() for seen in domain_report.domains}
        others |= _released(self._term.state, late).keys()
        others.update(vm_id for survey in late.values() for vm_id in survey.record_copies)
        await self._settle(sorted(others - set(held)), late)
        answered = {node_id: surveys[node_id] for node_id in beside if node_id in surveys}
        await self._record_node_reports(cluster, answered | late)

    async def _record_marks(self, surveys: Surveys) -> None:
        """Take the marks of updates, and each VM's newest of all lists. Raises NovacronError."""
        for node_id, survey in surveys.items():
            is_empty = not any(seen.power in RUNNING_POWERS for seen in survey.domains)
            if survey.is_updating and is_empty:
                found = RecordFoundUpdate(node_id=node_id, boot_id=survey.boot_id, by=self._by)
                await self._term.applier.submit(found)
        holders = {survey.marks: node_id for node_id, survey in surveys.items() if survey.marks}
        marks: dict[str, Counterpart] = {}
        for _, node_id in sorted(holders.items()):
            query_id = f"survey-{next(self._numbers)}"
            query = Query(id=query_id, kind=QueryKind.MARKS, vm_id="", domain_name="")
            marks |= unpack(await self._term.sessions.ask(node_id, query), dict[str, Counterpart])
        for vm_id, mark in marks.items():
            from controlplane.commands.cluster.found_transit import RecordFoundMark

            await self._term.applier.submit(RecordFoundMark(vm_id=vm_id, mark=mark))

    async def _settle(self, vm_ids: list[str], surveys: Surveys) -> None:
        """Update VMs' records from the nodes' answers. Raises StateConflict."""
        seen: dict[str, list[ReportedDomain]] = {vm_id: [] for vm_id in vm_ids}
        for node_id, domain_report in surveys.items():
            for sighting in domain_report.domains:
                if sighting.vm_id in seen:
                    found = ReportedDomain(
                        node_id=node_id,
                        node_name=self._name(node_id),
                        boot_id=domain_report.boot_id,
                        sighting=sighting,
                    )
                    seen[sighting.vm_id].append(found)
        # VMs that no node has come first: they give up the addresses that others have got since.
        vm_ids = sorted(vm_ids, key=lambda vm_id: bool(seen[vm_id]))
        reported, released = frozenset(surveys), _released(self._term.state, surveys)
        for start in range(0, len(vm_ids), SETTLED_AT_ONCE_MAX):
            chunk = vm_ids[start : start + SETTLED_AT_ONCE_MAX]
            copies = await asyncio.gather(
                *(self._copy(vm_id, seen[vm_id], surveys) for vm_id in chunk)
            )
            stored = await self._stored_files(dict(zip(chunk, copies, strict=True)), seen)
            commands = [
                SettleVm(
                    vm_id=vm_id,
                    seen=tuple(seen[vm_id]),
                    reported_by=reported,
                    by=self._by,
                    released=released.get(vm_id, ()),
                    copy=copy,
                    stored=stored.get(vm_id, StoredFiles()),
                )
                for vm_id, copy in zip(chunk, copies, strict=True)
            ]
            outcomes = await asyncio.gather(
                *(self._term.applier.submit(command) for command in commands),
                return_exceptions=True,
            )
            for outcome in outcomes:
                if isinstance(outcome, BaseException):
                    raise outcome
            for vm_id in chunk:
                self._warn(vm_id)

    async def _copy(
        self, vm_id: str, seen: list[ReportedDomain], surveys: Surveys
    ) -> RecordCopy | None:
        """Return the newest record copy of a restored VM that may know more than its domain.

        That is a change of its running guest, a NIC's security groups, a snapshot's deletion,
        a disk's removal, the settings of a container's new image, the TPM state of a stopped VM
        that was moving, or a deletion or an undelete.

        Raises NodeUnreachable, Overloaded.
        """
        cluster, vm = self._term.state.cluster(), self._term.state.find(Vm, vm_id)
        if cluster is None or vm is None:
            return None
        # A VM that is settled may still follow the report of a late node.
        is_settled = vm.status.unproven is None and not (vm.deleting or is_not_found(vm))
        if (
            is_settled
            and not (is_arriving(vm) or incomplete_disks(vm))
            and all(found.node_id == vm.status.node for found in seen)
        ):
            return None
        is_same_guest = any(
            not (is_stopped(found) or found.sighting.is_changed)
            and found.generation == attempt_generation(vm)
            and not added_volume_ids(vm, found.sighting.disks)
            and not unused_disks(vm, found.sighting.disks)
            for found in seen
        )
        if is_same_guest and not (may_have_filters(vm) or vm.disks.snapshots):
            return None
        copies = []
        for node_id in (key for key, survey in surveys.items() if vm_id in survey.record_copies):
            query = copy_query(f"survey-{next(self._numbers)}", vm_id)
            try:
                async with self._copy_slots:
                    answer = await self._term.sessions.ask(node_id, query)
                copies.append(open_copy(self._term.encryptor, cluster, vm_id, answer))
            except (NodeUnreachable, Overloaded):
                raise
            except NovacronError as error:
                self._log_once(
                    f"copy {vm_id}", f"cannot read the record copy of {vm.name}: {error}"
                )
        return newest_copy(copies)

    async def _stored_files(
        self, copies: Mapping[str, RecordCopy | None], seen: Mapping[str, list[ReportedDomain]]
    ) -> dict[str, StoredFiles]:
        """Return the files of the stopped VMs for whose snapshots no record copy vouches."""
        asked: list[tuple[Vm, str]] = []
        for vm_id, copy in copies.items():
            vm = self._term.state.find(Vm, vm_id)
            if vm is None or vm.deleting or not vm.disks.snapshots:
                continue
            place = locate(seen[vm_id], attempt_generation(vm))
            if not isinstance(place, Located) or not place.at_rest:
                continue
            is_settled = vm.status.unproven is None and vm.status.node == place.seen.node_id
            vouches = copy and not copy.deleted_at and is_newer(copy, vm, place.seen.node_name)
            if not is_settled and not vouches:
                asked.append((vm, place.seen.node_id))
        if not asked:
            return {}
        pools = sorted({(node_id, disk.pool) for vm, node_id in asked for disk in vm.spec.disks})
        answers = await asyncio.gather(*(self._list_pool(*pool) for pool in pools))
        listed = dict(zip(pools, answers, strict=True))
        return {
            vm.id: _files_of(vm, [listed[node_id, disk.pool] for disk in vm.spec.disks])
            for vm, node_id in asked
        }

    async def _list_pool(self, node_id: str, pool: str) -> StoredFiles:
        number, payload = next(self._numbers), pack(ListPool(name=pool))
        query = Query(
            id=f"survey-{number}", kind=QueryKind.POOL, vm_id="", domain_name="", payload=payload
        )
        try:
            async with self._copy_slots:
                listing = unpack(await self._term.sessions.ask(node_id, query), PoolListing)
        except NovacronError as error:
            return StoredFiles(fault=f"{self._name(node_id)} does not list pool {pool!r}: {error}")
        return StoredFiles(below={volume.name: volume.backing for volume in listing.volumes})

    async def _record_node_reports(self, cluster: Cluster, surveys: Surveys) -> None:
        for node_id, domain_report in surveys.items():
            try:
                vms = await self._unrecorded.describe(cluster, node_id, domain_report)
            except NovacronError as error:
                self._log_once(node_id, f"{self._name(node_id)} does not report its VMs: {error}")
                continue
            report = RecordNodeReport(
                node_id=node_id,
                unrecorded=vms,
                by=self._by,
                has_deleted=self._unrecorded.has_deleted(node_id),
            )
            await self._term.applier.submit(report)

    async def _ask(self, cluster: Cluster, node_ids: Iterable[str]) -> dict[str, Survey]:
        """Return the answers of those nodes that can be asked at present."""
        slots = asyncio.Semaphore(ASKED_AT_ONCE_MAX)

        async def ask(node_id: str) -> Survey | NovacronError:
            query = Query(
                id=f"survey-{next(self._numbers)}",
                kind=QueryKind.SURVEY,
                vm_id="",
                domain_name="",
            )
            try:
                async with slots:
                    return unpack(await self._term.sessions.ask(node_id, query), Survey)
            except NovacronError as error:
                return error

        asked = [node_id for node_id in node_ids if self._term.sessions.greeted(node_id)]
        answers = await asyncio.gather(*(ask(node_id) for node_id in asked))
        surveys: dict[str, Survey] = {}
        for node_id, answer in zip(asked, answers, strict=True):
            if isinstance(answer, NovacronError):
                self._log_once(node_id, f"{self._name(node_id)} does not report its VMs: {answer}")
            elif answer.epoch == cluster.epoch:
                surveys[node_id] = answer
        return surveys

    def _warn(self, vm_id: str) -> None:
        """Log once that a VM could not be decided on."""
        stored = self._term.state.vms.get(vm_id)
        unproven = None if stored is None else stored.record.status.unproven
        if stored is not None and unproven is not None:
            with bound(vm=vm_id):
                self._log_once(
                    vm_id,
                    f"{stored.record.name} is not managed until its node is known: {unproven.why}",
                )

    def _log_once(self, about: str, what: str) -> None:
        if self._last_logged.get(about) != what:
            self._last_logged[about] = what
            log.warning("%s", what)

    def _name(self, node_id: str) -> str:
        stored = self._term.state.nodes.get(node_id)
        return node_id if stored is None else stored.record.name


def _released(state: ClusterState, surveys: Surveys) -> dict[str, tuple[ReleasedDomain, ...]]:
    """Return the domains that are not managed as the VM whose UUID they have, by that VM."""
    vm_ids = {stored.record.domain_uuid: vm_id for vm_id, stored in state.vms.items()}
    found: dict[str, tuple[ReleasedDomain, ...]] = {}
    for node_id, survey in surveys.items():
        for each in survey.others:
            vm_id = vm_ids.get(each.uuid)
            if vm_id is None or vm_id == each.vm_id:
                continue
            node = state.nodes.get(node_id)
            domain = ReleasedDomain(
                node_id=node_id,
                node_name=node_id if node is None else node.record.name,
                boot_id=survey.boot_id,
                power=each.power,
            )
            found[vm_id] = (*found.get(vm_id, ()), domain)
    return found


def _leaving(domain_report: Survey) -> list[str]:
    """Return the VMs that are migrating away from a node."""
    return [domain.vm_id for domain in domain_report.domains if domain.end is EndState.MOVING]


def _files_of(vm: Vm, pools: list[StoredFiles]) -> StoredFiles:
    disks = {disk_of_file(file.name) for file in all_files(vm.id, vm.spec, vm.disks)}
    files = (file for pool in pools for file in pool.below.items())
    below = {name: lower for name, lower in files if disk_of_file(name) in disks}
    return StoredFiles(below=below, fault=max((pool.fault for pool in pools), default=""))
