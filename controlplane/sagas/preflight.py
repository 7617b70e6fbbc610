"""Asks nodes for every reason against a VM's leaving or arrival, all at once.

It only reads. Sagas ask right before they claim or release a VM, and users may ask beforehand.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from controlplane.commands.network.migration_paths import migration_path
from controlplane.commands.upgrade import KnowsCluster, is_direct_copy
from controlplane.scheduler.moves import copied_disks, runs_under
from shared.derived.qemu_bugs import FIXED_RELEASES, loses_writes
from shared.derived.unpinned_vms import disks_with_files, unshared_disks
from shared.derived.vm_properties import may_have_run
from shared.errors import FieldError, NovacronError
from shared.messages.file_orders import FileJobState, InspectFiles, StoppedFiles
from shared.messages.queries import (
    DestinationCheck,
    DestinationQuestion,
    MigrationNetworkDown,
    PathCheck,
    PathQuestion,
    PathTest,
    Query,
    QueryKind,
    SourceCheck,
)
from shared.model import Node, Vm
from shared.runtime.codec import pack, unpack

Ask = Callable[[str, Query], Awaitable[bytes]]

STOPPED_GUEST = SourceCheck()


async def blockers_of(
    ask: Ask, query_id: str, vm: Vm, source: Node, destination: Node
) -> tuple[FieldError, ...]:
    """Return every reason of both nodes against a migration. Raises NodeUnreachable."""
    check = unpack(
        await ask(source.id, _query(query_id, vm, QueryKind.MIGRATION_SOURCE)), SourceCheck
    )
    # Agents of 0.4 do not report what the guest runs under, which decides how its CPU is compared.
    check = replace(check, virtualization=check.virtualization or runs_under(vm, source))
    copied = copied_disks(vm, source, destination)
    return (
        *_located(source.name, check.blockers),
        *(unsafe_copy_blockers(source, check.qemu) if copied else ()),
        *await arrival_blockers(ask, query_id, vm, destination, copied, check),
    )


def unsafe_copy_blockers(source: Node, guest_qemu: str = "") -> tuple[FieldError, ...]:
    """Return why a running guest's disks must not be copied, by its QEMU or else its node's."""
    qemu = guest_qemu or ("" if source.inventory is None else source.inventory.versions.qemu)
    if not loses_writes(qemu):
        return ()
    why = (
        f"its QEMU {qemu} can lose guest writes while a live migration copies disks: shut the VM "
        "down and migrate it offline, or move its disks to a shared pool first. It migrates live "
        f"once it has been started with QEMU {FIXED_RELEASES}"
    )
    return (FieldError(f"/nodes/{source.name}", "qemu_loses_writes", why),)


async def check_path(
    ask: Ask, query_id: str, records: KnowsCluster, source: Node, destination: Node, test: PathTest
) -> PathCheck:
    """Have a node check the migration network to another, if copies between them use it."""
    path = migration_path(records, source, destination)
    if path is None or source.id == destination.id:
        return PathCheck()
    kind, payload = QueryKind.MIGRATION_PATH, pack(PathQuestion(path, test))
    query = Query(
        id=f"{query_id}-{kind.value}", kind=kind, vm_id="", domain_name="", payload=payload
    )
    try:
        return unpack(await ask(source.id, query), PathCheck)
    except NovacronError as error:
        return PathCheck(unchecked=str(error))


async def path_fault(
    ask: Ask, query_id: str, records: KnowsCluster, source: Node, destination: Node
) -> MigrationNetworkDown | None:
    """Return the error for a copy whose migration network is known to be down."""
    check = await check_path(ask, query_id, records, source, destination, PathTest.CONNECTION)
    return MigrationNetworkDown.because(check.fault) if check.fault else None


def clone_uses_network(
    records: KnowsCluster, original: Vm, clone: Vm, source: Node, destination: Node
) -> bool:
    """Return whether files pass between the nodes: a direct copy reads Ceph's files from Ceph."""
    assert clone.status.backup is not None, "it is being cloned"
    cloned = {disk.name for disk in clone.spec.disks}
    pools = {disk.pool for disk in original.spec.disks if disk.name in cloned}
    is_in_ceph = pools.issubset(clone.status.backup.source_pools)
    return not (is_in_ceph and is_direct_copy(records, (source, destination)))


async def arrival_blockers(
    ask: Ask,
    query_id: str,
    vm: Vm,
    destination: Node,
    copied: tuple[str, ...] = (),
    guest: SourceCheck = STOPPED_GUEST,
) -> tuple[FieldError, ...]:
    """Return a node's reasons against a VM's arrival, such as disks that it cannot see.

    ``copied`` disks need not be there; ``guest`` describes a running guest. Raises NodeUnreachable,
    Overloaded.
    """
    question = DestinationQuestion(
        vm_id=vm.id,
        domain_uuid=vm.domain_uuid,
        spec=vm.spec,
        disks=vm.disks,
        copied=copied,
        machine=guest.machine,
        cpu_xml=guest.cpu_xml,
        virtualization=guest.virtualization,
    )
    query = _query(query_id, vm, QueryKind.MIGRATION_DESTINATION, pack(question))
    answer = unpack(await ask(destination.id, query), DestinationCheck)
    return tuple(_located(destination.name, answer.blockers))


async def stopped_blockers(
    ask: Ask, query_id: str, vm: Vm, source: Node, destination: Node, *, for_move: bool = False
) -> tuple[StoppedFiles, tuple[FieldError, ...]]:
    """Return the files of a stopped VM, and every reason of both nodes against copying them.

    Raises NodeUnreachable, Overloaded, HypervisorUnavailable.
    """
    found, blockers = await stopped_vm_files(ask, query_id, vm, source, for_move=for_move)
    if may_have_run(vm):
        copied = unshared_disks(vm, source)
        blockers += await arrival_blockers(ask, query_id, vm, destination, copied)
    over_images = {file.pool for file in found.files if file.image is not None}
    for pool in sorted(over_images & destination.shared_pools):
        why = (
            f"it shares pool {pool!r}, where a disk cannot be backed by a node's local copy of an "
            "image: choose another node"
        )
        blockers += (FieldError(f"/nodes/{destination.name}", "pool_shared", why),)
    return found, blockers


async def stopped_vm_files(
    ask: Ask, query_id: str, vm: Vm, source: Node, *, for_move: bool
) -> tuple[StoppedFiles, tuple[FieldError, ...]]:
    """Return the files of a stopped VM, or its node's reason against copying them."""
    disks = disks_with_files(vm, source)
    shared = tuple(sorted(source.shared_pools))
    order = InspectFiles(
        vm=vm.id, state=vm.disks, disks=disks, for_move=for_move, shared_pools=shared
    )
    query = _query(query_id, vm, QueryKind.FILES, pack(order))
    job = unpack(await ask(source.id, query), FileJobState)
    if job.problem is not None:
        refusal = FieldError(f"/nodes/{source.name}", job.problem.code, job.problem.detail)
        return StoppedFiles(), (refusal,)
    assert job.resting is not None, "it has either failed or found them"
    return job.resting, ()


def _query(query_id: str, vm: Vm, kind: QueryKind, payload: bytes = b"") -> Query:
    return Query(
        id=f"{query_id}-{kind.value}",
        kind=kind,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        payload=payload,
    )


def _located(node_name: str, blockers: tuple[FieldError, ...]) -> list[FieldError]:
    return [FieldError(f"/nodes/{node_name}", b.code, b.message) for b in blockers]
