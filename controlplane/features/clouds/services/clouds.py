"""Connects, changes and shows clouds."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.clouds.commands.clouds import (
    ChangeCloud,
    CreateCloud,
    DeleteCloud,
    check_cloud_level,
)
from controlplane.features.clouds.mapping import is_open, nic_of
from controlplane.features.clouds.schemas import (
    CloudLimitView,
    CloudList,
    CloudPatch,
    CloudPlan,
    CloudView,
    NewCloud,
    UnconfirmedCreationView,
)
from controlplane.features.clouds.secret import account_of, with_key
from controlplane.features.clouds.services.calls import billing_now, calling
from controlplane.features.clouds.tags import tag_prefix
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.resources.named_resources import ResourceKind, find_item, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs
from controlplane.services.spec.validation import name_faults
from controlplane.state.cluster_state import Versioned
from shared.errors import CloudRefused, CloudUnreachable, FieldError, ValidationFailed
from shared.parts.cloud_instance import Account
from shared.providers.accounts import checked_account, nic_error
from shared.providers.port import Identity
from shared.records.clouds import Cloud, InstanceType
from shared.records.flavors import Flavor
from shared.records.identity import Tenant
from shared.records.price_lists import ambiguity

_WRITE = write_permission(Cloud)


@needs(_WRITE)
async def create_cloud(context: Context, principal: Principal, new: NewCloud) -> CloudView:
    """Log in and record the cloud. Raises ValidationFailed, NameTaken, StateConflict."""
    command, identity = await _creation(context, principal, new)
    view = item_after(context, CLOUDS, await context.execute(command))
    return replace(view, warnings=_warnings(identity))


@needs(_WRITE)
async def plan_cloud(context: Context, principal: Principal, new: NewCloud) -> CloudPlan:
    """Log in, and list the missing permissions. Raises what ``create_cloud`` raises."""
    command, identity = await _creation(context, principal, new)
    await dry_run(context, command)
    return _plan(identity)


@needs(_WRITE)
async def change_cloud(
    context: Context, principal: Principal, reference: str, patch: CloudPatch
) -> CloudView:
    """Change a cloud and return it. Raises NotFound, ValidationFailed, CloudUnreachable."""
    command, identity = await _change(context, principal, reference, patch)
    view = item_after(context, CLOUDS, await context.execute(command))
    return replace(view, warnings=_warnings(identity))


@needs(_WRITE)
async def plan_cloud_change(
    context: Context, principal: Principal, reference: str, patch: CloudPatch
) -> CloudPlan:
    """Validate a change, and test the credentials. Raises what ``change_cloud`` raises."""
    command, identity = await _change(context, principal, reference, patch)
    await dry_run(context, command)
    cloud = find_item(context, principal, CLOUDS, reference).record
    return _plan(identity or await _log_in(context, account_of(context.encryptor, cloud)))


async def _creation(
    context: Context, principal: Principal, new: NewCloud
) -> tuple[CreateCloud, Identity]:
    check_cloud_level(context.state)
    faults = tuple(name_faults(new.name))
    try:
        account = checked_account(new.url, new.region, new.endpoint, new.key)
    except ValidationFailed as refused:
        raise ValidationFailed((*faults, *refused.errors)) from None
    if faults:
        raise ValidationFailed(faults)
    identity, now = await _log_in(context, account), context.clock.now()
    cloud = Cloud(
        id=context.new_id("cloud"),
        name=new.name,
        created_at=now,
        updated_at=now,
        url=account.url,
        region=identity.region,
        endpoint=account.endpoint,
        account=identity.account,
        key_id="",
        secret=b"",
        read_only=new.read_only,
    )
    cloud = with_key(context.encryptor, cloud, account.key)
    return CreateCloud(cloud=cloud, by=principal.author), identity


async def _log_in(context: Context, account: Account) -> Identity:
    """Raises ValidationFailed, so that no client repeats a login with wrong credentials."""
    try:
        async with calling(context, account) as api:
            return await api.identify()
    except (CloudUnreachable, CloudRefused) as error:
        fault = FieldError("/key", error.code, f"the login failed: {error}")
        raise ValidationFailed((fault,)) from error


async def _change(
    context: Context, principal: Principal, reference: str, patch: CloudPatch
) -> tuple[ChangeCloud, Identity | None]:
    cloud, identity = find_item(context, principal, CLOUDS, reference).record, None
    faults = [
        FieldError(f"/networks/{name}", "bad_format", why)
        for name, target in patch.networks.items()
        if target is not None and (why := nic_error(cloud.provider, nic_of(target)))
    ]
    if patch.clear_unconfirmed:
        require_level(context.state, REVIEW_LEVEL, "clearing unconfirmed creations")
    unconfirmed = {creation.holding.id for creation in cloud.unconfirmed}
    for index, vm_id in enumerate(patch.clear_unconfirmed):
        if vm_id not in unconfirmed:
            message = (
                f"no unconfirmed creation has the VM id {vm_id!r}: see novacron cloud show "
                f"{cloud.name}"
            )
            faults.append(FieldError(f"/clear_unconfirmed/{index}", "not_found", message))
    limits = dict(_limits(context, cloud, patch, faults))
    if patch.key is not None:
        try:
            account = checked_account(cloud.url, cloud.region, cloud.endpoint, patch.key)
            identity = await _log_in(context, account)
        except ValidationFailed as refused:
            raise ValidationFailed((*refused.errors, *faults)) from None
        if identity.account != cloud.account:
            message = (
                f"belongs to account {identity.account}, not {cloud.account}, so all VMs would "
                "seem gone: create another cloud for that account"
            )
            raise ValidationFailed((FieldError("/key", "other_account", message), *faults))
        cloud = with_key(context.encryptor, cloud, account.key)
    flavors = await _flavors(context, cloud, patch, faults)
    if faults:
        raise ValidationFailed(tuple(faults))
    command = ChangeCloud(
        cloud_id=cloud.id,
        by=principal.author,
        key_id="" if identity is None else cloud.key_id,
        secret=b"" if identity is None else cloud.secret,
        read_only=patch.read_only,
        images=patch.images,
        flavors=flavors,
        networks=patch.networks,
        limits=limits,
        clear_unconfirmed=patch.clear_unconfirmed,
    )
    return command, identity


def _limits(
    context: Context, cloud: Cloud, patch: CloudPatch, faults: list[FieldError]
) -> Iterator[tuple[str, str | None]]:
    """Yield the limits by tenant id; add to ``faults``."""
    for reference, amount in patch.limits.items():
        tenant, pointer = context.state.named(Tenant, reference), f"/limits/{reference}"
        if tenant is None and not (amount is None and reference in cloud.limits):
            faults.append(FieldError(pointer, "not_found", f"there is no tenant {reference!r}"))
        elif amount and (why := ambiguity(amount, billing_now(context).decimals)):
            faults.append(FieldError(pointer, "bad_format", why))
        else:
            yield reference if tenant is None else tenant.id, amount


async def _flavors(
    context: Context, cloud: Cloud, patch: CloudPatch, faults: list[FieldError]
) -> dict[str, InstanceType | None]:
    """Return the instance types of a patch as the provider describes them; add to ``faults``."""
    names, types = tuple(sorted(set(filter(None, patch.flavors.values())))), {}
    if names:
        async with calling(context, account_of(context.encryptor, cloud)) as api:
            types = {found.name: found for found in await api.types(names)}
    for name, target in patch.flavors.items():
        flavor, found = context.state.named(Flavor, name), types.get(target or "")
        pointer = f"/flavors/{name}"
        if target is None:
            continue
        if flavor is None:
            faults.append(FieldError(pointer, "not_found", f"there is no flavor {name!r}"))
        if found is None:
            message = f"cloud {cloud.name} has no instance type {target!r}"
            faults.append(FieldError(pointer, "not_found", message))
        elif flavor and (found.vcpus < flavor.vcpus or found.memory_mib < flavor.memory_mib):
            message = (
                f"{target} has {found.vcpus} vCPUs and {found.memory_mib} MiB, less than the "
                f"flavor's {flavor.vcpus} and {flavor.memory_mib}: choose a larger type"
            )
            faults.append(FieldError(pointer, "too_small", message))
    return {name: types.get(target or "") for name, target in patch.flavors.items()}


def _plan(identity: Identity) -> CloudPlan:
    return view_from(CloudPlan, identity, missing=identity.missing, untested=identity.untested)


def _warnings(identity: Identity | None) -> tuple[str, ...]:
    missing = () if identity is None else identity.missing
    return (f"the credentials lack these permissions: {', '.join(missing)}",) if missing else ()


def limit_views(context: Context, cloud: Cloud) -> Iterator[CloudLimitView]:
    """Yield each tenant that has a limit or VMs at a cloud."""
    billing, vms = billing_now(context), list(context.state.vms_at(cloud.id))
    for tenant_id in sorted({*cloud.limits, *(vm.tenant for vm in vms)}):
        if (tenant := context.state.find(Tenant, tenant_id)) is None:
            continue
        outlook = billing.outlook(cloud, tenant_id, vms)
        yield CloudLimitView(
            tenant=tenant_id,
            tenant_name=tenant.name,
            vms=sum(vm.tenant == tenant_id for vm in vms),
            limit=billing.text(outlook.limit),
            spent=billing.text(outlook.spent),
            this_month=billing.text(outlook.this_month),
            next_month=billing.text(outlook.next_month),
            percent=outlook.percent,
            unpriced=outlook.unpriced,
        )


def _view(context: Context, stored: Versioned[Cloud]) -> CloudView:
    cloud, status = stored.record, stored.record.status
    return view_from(
        CloudView,
        cloud,
        tag_prefix=tag_prefix(context.state.cluster()),
        flavors={name: found.name for name, found in cloud.flavors.items()},
        currency=billing_now(context).currency,
        limits=tuple(limit_views(context, cloud)),
        listed_at=status.listed_at,
        problem=status.problem and f"{status.summary}: {status.problem}",
        problem_since=status.problem_since,
        unconfirmed=tuple(
            UnconfirmedCreationView(
                vm=creation.holding.id,
                vm_name=creation.holding.name,
                tenant=creation.holding.tenant,
                tag=creation.tag,
                since=creation.since,
                instances=creation.instances,
            )
            for creation in cloud.unconfirmed
        ),
    )


def _narrowed(context: Context, principal: Principal, view: CloudView) -> CloudView:
    if principal.sees_cell:
        return view
    state, tenant = context.state, principal.scope.tenant
    cloud = state.find(Cloud, view.id)

    def only_open(word: str, mappings: dict[str, str]) -> dict[str, str]:
        return {
            n: to for n, to in mappings.items() if cloud and is_open(state, cloud, word, n, tenant)
        }

    return replace(
        view,
        endpoint="",
        account="",
        images=only_open("image", view.images),
        networks=only_open("network", view.networks),
        limits=tuple(limit for limit in view.limits if limit.tenant == tenant),
        unconfirmed=tuple(one for one in view.unconfirmed if one.tenant == tenant),
        problem=view.problem.partition(":")[0],
    )


CLOUDS = ResourceKind(
    record=Cloud,
    item=CloudView,
    listing=CloudList,
    view=_view,
    delete=lambda cloud_id, by: DeleteCloud(cloud_id=cloud_id, by=by),
    deletes="Disconnect a cloud that has no VMs; nothing is changed at the provider",
    narrowed=_narrowed,
)
