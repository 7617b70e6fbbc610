"""Names the deleted VMs and volumes that a deletion affects, and purges those of a pool or node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.node.purges import PurgeBefore, PurgeReach, goes_with_node
from controlplane.commands.resources.disk_keys import DESTRUCTION_DELAY
from controlplane.commands.resources.pools import DeletePool
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import is_dry_run
from shared.derived.deleted import base_images, pools_of_deleted
from shared.derived.key_uses import present_key
from shared.derived.problems import named
from shared.errors import Unavailable
from shared.model import Node, Record, Vm
from shared.parts.firewall import DEFAULT_GROUP
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.pools import Pool

# Clients wait 30 s for a response, and then repeat the request.
PURGE_WAIT_S = 20.0
_POLL_S = 0.5


async def deletion_notes(context: Context, principal: Principal, record: Record) -> tuple[str, ...]:
    """Return what deleting a record would mean for deleted VMs and volumes, and a tenant's key."""
    notes = await _notes_on_deleted(context, principal, record)
    if isinstance(record, Tenant) and has_key(context, record):
        return (*notes, f"its key would be destroyed within {DESTRUCTION_DELAY.days} days")
    return notes


def has_key(context: Context, tenant: Tenant) -> bool:
    keys = (stored.record for stored in context.state.all_of(TenantKey))
    return present_key(keys, tenant.id) is not None


async def _notes_on_deleted(
    context: Context, principal: Principal, record: Record
) -> tuple[str, ...]:
    found = [deleted for deleted in await _dependents(context, record) if deleted.purge is None]
    if not found:
        return ()
    if isinstance(record, Network | SecurityGroup):
        return (f"an undelete would leave out a NIC of {_listed(principal, found)}",)
    if isinstance(record, Image):
        return (f"its content would stay until the purge of {_listed(principal, found)}",)
    notes = [f"{_listed(principal, found)} would be purged"]
    if isinstance(record, Pool | Node):
        reach = await _reach(context)
        if left := [deleted for deleted in found if deleted not in reach]:
            notes.append(
                f"no node can delete the files of {_listed(principal, left)} now: they stay"
            )
    return tuple(notes)


async def purge_before(
    context: Context, record: Pool | Node, removal: DeletePool | RemoveNode
) -> None:
    """Purge what goes with a pool or node, and wait until its files are deleted.

    Raises what ``removal`` raises, and Unavailable if the purges take longer than a request may.
    """
    if not await _dependents(context, record):
        return
    execute = context.execute
    commit = execute.prepare if isinstance(execute, ConditionalWrite) else execute
    while await commit(PurgeBefore(removal=removal)) and not is_dry_run(context):
        pass
    loop = asyncio.get_running_loop()
    until_s = loop.time() + PURGE_WAIT_S
    while not is_dry_run(context):
        reach = await _reach(context)
        if not (left := sum(deleted in reach for deleted in await _dependents(context, record))):
            return
        if loop.time() >= until_s:
            raise Unavailable(
                f"the deleted VMs and volumes of {record.name!r} are being purged, {left} to go: "
                "try again"
            )
        await asyncio.sleep(_POLL_S)


async def _dependents(context: Context, record: Record) -> list[Deleted]:
    if not (stored := list(context.state.all_of(Deleted))):
        return []
    return await context.offload(lambda: [s.record for s in stored if _needs(s.record, record)])


async def _reach(context: Context) -> PurgeReach:
    state = context.state
    cluster, nodes = state.cluster(), [stored.record for stored in state.nodes.values()]
    return await context.offload(lambda: PurgeReach(cluster, nodes, state.unrecorded))


def _needs(deleted: Deleted, record: Record) -> bool:
    match record, deleted.vm:
        case Tenant(), _:
            return deleted.tenant == record.id
        case Image(), _:
            return record.id in base_images(deleted)
        case Pool(name=name), _:
            return name in pools_of_deleted(deleted)
        case Node() as node, _:
            return goes_with_node(deleted, node)
        case Network(key=key), Vm(ports=ports):
            return any(port.network_key == key for port in ports)
        case SecurityGroup(tenant=tenant, name=name), Vm(spec=spec) if name != DEFAULT_GROUP:
            return deleted.tenant == tenant and any(name in nic.groups for nic in spec.nics)
    return False


def _listed(principal: Principal, found: Sequence[Deleted]) -> str:
    """Name those that the principal may see, and count the others."""
    scope, may_read = principal.scope, Permission.VMS_READ in principal.permissions
    sees_all = principal.sees_cell and not scope.limit
    seen = [d for d in found if may_read and (sees_all or scope.shows(d.tenant))]
    vms, volumes = [d.name for d in seen if d.vm], [d.name for d in seen if not d.vm]
    parts = [
        named(kind, names)
        for kind, names in (("deleted VMs", vms), ("deleted volumes", volumes))
        if names
    ]
    if others := len(found) - len(seen):
        kind = "VM or volume" if others == 1 else "VMs or volumes"
        parts.append(f"{others} deleted {kind} that you cannot see")
    return " and ".join(parts)
