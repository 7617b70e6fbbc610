"""Lists what an account has at its provider, and adopts instances."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import datetime

from controlplane.features.clouds.artifacts import stray_artifacts
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.requests import AdoptInstance
from controlplane.features.clouds.schemas import (
    AdoptInstanceOrder,
    CloudResourceList,
    CloudResourceView,
)
from controlplane.features.clouds.secret import account_of
from controlplane.features.clouds.services.calls import billing_now, calling
from controlplane.features.clouds.services.clouds import CLOUDS
from controlplane.features.clouds.tags import adoption_refusal, orphans, tag_prefix
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs
from controlplane.services.ttl_cache import TtlCache
from shared.errors import NotFound
from shared.model import Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import Instance, Resources, ResourceType
from shared.records.clouds import Cloud

# Resources that are priced before other tasks run: about 1 ms.
VIEWS_AT_ONCE = 50


class Listings(TtlCache[tuple[datetime, tuple[Instance, ...], Resources]]):
    """Keeps open pages of the console from being throttled."""

    def __init__(self) -> None:
        super().__init__(ttl_s=10.0)


@needs(Permission.CLUSTER_READ, CLOUDS.reads)
async def list_resources(
    context: Context, principal: Principal, reference: str
) -> CloudResourceList:
    """Ask the provider. Raises NotFound, CloudUnreachable, CloudRefused."""
    cloud = find_seen(context, principal, CLOUDS, reference).record

    async def ask() -> tuple[datetime, tuple[Instance, ...], Resources]:
        async with calling(context, account_of(context.encryptor, cloud)) as api:
            return context.clock.now(), await api.instances(), await api.resources()

    as_of, instances, resources = await context.ports[Listings].get(context.clock, cloud.id, ask)
    items = []
    for view in _views(context, cloud, instances, resources):
        items.append(view)
        if len(items) % VIEWS_AT_ONCE == 0:
            await asyncio.sleep(0)
    return CloudResourceList(
        as_of=as_of,
        currency=billing_now(context).currency,
        items=tuple(items),
        unlisted={kind.value: why for kind, why in resources.unlisted.items()},
    )


def _views(
    context: Context, cloud: Cloud, instances: tuple[Instance, ...], resources: Resources
) -> Iterator[CloudResourceView]:
    billing, prefix = billing_now(context), tag_prefix(context.state.cluster())
    vms = list(context.state.vms_at(cloud.id))
    by_instance = {instance_of(vm).id: vm for vm in vms if instance_of(vm).id}
    by_tag = {instance_of(vm).tag: vm for vm in vms}
    unconfirmed = [vm for vm in vms if not instance_of(vm).id]
    orphan_ids = {orphan.id for orphan in orphans(prefix, vms, instances, resources.items)}
    strays = stray_artifacts(context.state, cloud, prefix, instances, resources.items)
    orphan_ids |= {orphan.id for orphan in strays}
    by_artifact = {one.id: context.state.find(Vm, one.vm) for one in cloud.artifacts}
    for found in instances:
        vm = by_instance.get(found.id)
        if found.state is not InstanceState.GONE:
            yield CloudResourceView(
                kind=ResourceType.INSTANCE,
                id=found.id,
                name=found.name,
                type=found.type,
                price=billing.resource_price(cloud.name, ResourceType.INSTANCE, found.type),
                state=found.state,
                vm=vm.id if vm else None,
                vm_name=vm.name if vm else None,
                orphan=found.id in orphan_ids,
                refusal=adoption_refusal(found, prefix, [vm] if vm else unconfirmed),
            )
    for item in resources.items:
        is_snapshot = item.kind is ResourceType.SNAPSHOT
        vm = by_tag.get(item.tag) if is_snapshot else by_instance.get(item.instance)
        vm = vm or by_artifact.get(item.id)
        yield CloudResourceView(
            kind=item.kind,
            id=item.id,
            name=item.name,
            type=item.type,
            price=billing.resource_price(cloud.name, item.kind, item.type, item.size_gib),
            size_gib=item.size_gib,
            instance=item.instance,
            vm=vm.id if vm else None,
            vm_name=vm.name if vm else None,
            orphan=item.id in orphan_ids,
        )


@needs(CLOUDS.writes, Permission.VMS_WRITE)
async def adopt_instance(
    context: Context, principal: Principal, reference: str, order: AdoptInstanceOrder
) -> OperationView:
    """Start making a VM of an instance. Raises NotFound, StateConflict, CloudUnreachable."""
    cloud = find_seen(context, principal, CLOUDS, reference).record
    check_capacity(context)
    async with calling(context, account_of(context.encryptor, cloud)) as api:
        found = await api.instance(order.instance)
    if found is None:
        remedy = f"see novacron cloud show {cloud.name}"
        raise NotFound(f"cloud {cloud.name} has no instance {order.instance!r}: {remedy}")
    tenant, by = principal.scope.tenant, principal.author
    command = AdoptInstance(cloud_id=cloud.id, tenant=tenant, instance=found, by=by)
    return await start_operation(context, command)
