"""Implements the core's port to VMs at clouds."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from fractions import Fraction

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vm_patch import too_many_labels
from controlplane.features.clouds.billing import NOT_INCLUDED, Billing, instance_of
from controlplane.features.clouds.commands.clouds import check_cloud_level
from controlplane.features.clouds.commands.progress import cost_note
from controlplane.features.clouds.commands.requests import (
    ActOnCloudVm,
    CreateCloudVm,
    ReleaseCloudVm,
    check_creation,
    planned_vm,
    sent_deletion_notes,
)
from controlplane.features.clouds.mapping import mapped, unsupported
from controlplane.features.clouds.secret import account_of
from controlplane.features.clouds.services.calls import billing_now, calling
from controlplane.features.clouds.user_data import user_data_of
from controlplane.services.clouds import CloudVms
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.operation_starts import check_capacity
from controlplane.services.schemas.price_views import ArtifactView, CloudOffer, CloudPriceView
from controlplane.services.schemas.requests import CloudInit, NewVm
from controlplane.services.scope import authorize, find_any_vm, needs
from controlplane.services.spec.cloud_init import seal, seed_of
from controlplane.services.spec.user_data import cloud_init_faults
from controlplane.services.spec.validation import name_faults
from controlplane.services.ttl_cache import TtlCache
from controlplane.state.cluster_state import ClusterState
from shared.derived.states import VmAction
from shared.errors import (
    CloudUnreachable,
    Conflict,
    FieldError,
    StateConflict,
    ValidationFailed,
)
from shared.model import Vm
from shared.parts.cloud_instance import CloudDisk
from shared.providers.accounts import USER_DATA_MAX
from shared.providers.port import TAG, Resource, ResourceType
from shared.records.cloud_init import SshKey
from shared.records.clouds import Cloud


class SerialLogs(TtlCache[bytes]):
    """Keeps ``vm logs --follow`` from getting the account throttled."""

    def __init__(self) -> None:
        super().__init__(ttl_s=10.0)


class _NoIds(Struct):
    def new(self, kind: str) -> str:
        return kind


def _flavor_of(new: NewVm) -> str | None:
    return None if new.flavor is None else new.flavor.name


def _faults(state: ClusterState, tenant: str, new: NewVm) -> tuple[FieldError, ...]:
    faults = [*name_faults(new.name), *too_many_labels(new.labels, new.spec.placement)]
    faults += cloud_init_faults(new.cloud_init or CloudInit())
    for index, name in enumerate(new.spec.guest.ssh_keys):
        if state.named(SshKey, name, tenant) is None:
            message = f"there is no SSH key {name!r}: see novacron ssh-key ls"
            faults.append(FieldError(f"/spec/guest/ssh_keys/{index}", "not_found", message))
    if (cloud := state.named(Cloud, new.cloud or "")) is None:
        message = f"there is no cloud {new.cloud!r}: see novacron cloud ls"
        return (*faults, FieldError("/cloud", "not_found", message))
    flavor = _flavor_of(new)
    return (
        *faults,
        *mapped(state, cloud, tenant, new.spec, flavor)[1],
        *_extras(state, cloud, tenant, new),
    )


def _extras(state: ClusterState, cloud: Cloud, tenant: str, new: NewVm) -> Iterator[FieldError]:
    """Yield the faults of what a request has besides its spec."""
    if new.expiry is not None:
        yield unsupported("/expiry")
    if new.cloud_init is not None and new.cloud_init.network_config:
        yield unsupported("/cloud_init/network_config")
    size_max = USER_DATA_MAX[cloud.provider]
    if (size := len(user_data_of(seed_of(state, tenant, new), size_max))) > size_max:
        message = f"has {size} bytes when compressed, and cloud {cloud.name} accepts {size_max}"
        yield FieldError("/cloud_init/user_data", "too_long", message)


def _creation(context: Context, principal: Principal, new: NewVm) -> CreateCloudVm:
    state, tenant = context.state, principal.scope.tenant
    check_cloud_level(state)
    cloud = state.named(Cloud, new.cloud or "")
    if (faults := _faults(state, tenant, new)) or cloud is None:
        raise ValidationFailed(faults)
    check_capacity(context)
    return CreateCloudVm(
        cloud_id=cloud.id,
        name=new.name,
        tenant=tenant,
        description=new.description,
        labels=new.labels,
        spec=new.spec,
        flavor=_flavor_of(new),
        seed=seal(context, tenant, seed_of(state, tenant, new)),
        by=principal.author,
    )


def _offers(context: Context, tenant: str, new: NewVm) -> tuple[CloudOffer, ...]:
    clouds = sorted((stored.record for stored in context.state.all_of(Cloud)), key=lambda c: c.name)
    return tuple(_offer(context, cloud, tenant, new) for cloud in clouds)


def _offer(context: Context, cloud: Cloud, tenant: str, new: NewVm) -> CloudOffer:
    state, billing, price = context.state, billing_now(context), None
    there, faults = mapped(state, cloud, tenant, new.spec, _flavor_of(new))
    reasons = [*map(_reason, (*faults, *_extras(state, cloud, tenant, new)))]
    if there is not None:
        rehearsal = Transaction(state, _NoIds(), context.clock.now())
        vm = replace(planned_vm(rehearsal, cloud, tenant, new.name, there), labels=new.labels)
        price = billing.price(vm)
        try:
            check_creation(rehearsal, cloud, vm)
        except ValidationFailed as refused:
            reasons += map(_reason, refused.errors)
        except Conflict as refusal:
            reasons.append(str(refusal))
    outlook = billing.outlook(cloud, tenant, state.vms_at(cloud.id))
    return CloudOffer(
        cloud=cloud.name,
        chosen=new.cloud in (cloud.name, cloud.id),
        type=None if there is None else there.type.name,
        price=price,
        limit=billing.text(outlook.limit),
        available=billing.text(max(Fraction(), outlook.limit - outlook.needed)),
        reasons=tuple(reasons),
    )


def _reason(fault: FieldError) -> str:
    is_bare = fault.message.startswith(("is ", "has "))
    return f"{fault.pointer[1:].replace('/', '.')} {fault.message}" if is_bare else fault.message


def _release(principal: Principal, vm: Vm) -> ReleaseCloudVm:
    """A released instance costs money past every limit, so this needs the right to set those."""
    authorize(principal, write_permission(Cloud))
    return ReleaseCloudVm(vm_id=vm.id, by=principal.author)


def stay_notes(billing: Billing, cloud: str, resources: Iterable[Resource]) -> tuple[str, ...]:
    """Name what outlives a deleted instance, with its price."""
    return tuple(
        f"{item.kind} {item.name if item.kind is ResourceType.ADDRESS else item.id} stays at the "
        "provider, and costs "
        + billing.monthly(billing.resource_price(cloud, item.kind, item.type, item.size_gib))
        for item in resources
    )


def staying_disks(disks: Iterable[CloudDisk]) -> list[Resource]:
    return [
        Resource(kind=ResourceType.DISK, id=disk.id, type=disk.type, size_gib=disk.size_gib)
        for disk in disks
        if not disk.deleted_with_vm
    ]


def _notes(context: Context, vm: Vm, action: str) -> tuple[str, ...]:
    billing, instance = billing_now(context), instance_of(vm)
    if action in (VmAction.SHUTDOWN, VmAction.STOP):
        return (cost_note(billing, vm),)
    if action == VmAction.DELETE:
        return stay_notes(billing, instance.cloud_name, staying_disks(instance.disks))
    if action == "release":
        cost = f"{billing.monthly(billing.price(vm).running)} while it runs ({NOT_INCLUDED})"
        stays = f"its instance stays as it is, without the tag {TAG}, and costs {cost}"
        earlier = context.state.newest_operation_on(vm.id)
        return sent_deletion_notes(filter(None, (earlier,))) or (stays,)
    return ()


async def _serial_log(context: Context, vm: Vm) -> bytes:
    instance = instance_of(vm)
    cloud = context.state.find(Cloud, instance.cloud)
    if cloud is None or not instance.exists or not instance.tagged:
        raise StateConflict(f"{vm.name!r} has no serial log: it has no instance with its tag")

    async def ask() -> bytes:
        async with calling(context, account_of(context.encryptor, cloud)) as api:
            return await api.serial_log(instance.id)

    try:
        return await context.ports[SerialLogs].get(context.clock, vm.id, ask)
    except CloudUnreachable as error:
        # Its text may name the account.
        raise CloudUnreachable(
            f"cloud {cloud.name} cannot be called now: try again later"
        ) from error


@needs(Permission.VMS_READ)
async def get_price(context: Context, principal: Principal, reference: str) -> CloudPriceView:
    """Return what a VM at a cloud costs. Raises NotFound, StateConflict."""
    vm = find_any_vm(context, principal, reference).record
    if vm.cloud is None:
        raise StateConflict(f"{vm.name!r} is not at a cloud: see novacron cost show --by vm")
    billing, cloud = billing_now(context), context.state.find(Cloud, vm.cloud.cloud)
    artifacts = tuple(
        ArtifactView(
            kind=artifact.kind.value,
            id=artifact.id,
            size_gib=artifact.size_gib,
            price=billing.artifact_price(vm.cloud.cloud_name, artifact),
        )
        for artifact in (() if cloud is None else cloud.artifacts)
        if artifact.vm == vm.id
    )
    return replace(billing.price(vm), artifacts=artifacts)


CLOUD_VMS = CloudVms(
    faults=_faults,
    offers=_offers,
    creation=_creation,
    action=lambda principal, vm, action: ActOnCloudVm(
        vm_id=vm.id, action=action, by=principal.author
    ),
    release=_release,
    notes=_notes,
    serial_log=_serial_log,
)
