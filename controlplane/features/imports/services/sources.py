"""Serves import sources, and lists the VMs that are there."""

from __future__ import annotations

import asyncio
import base64
import binascii
import hashlib
import itertools
from collections.abc import Iterator
from urllib.parse import urlsplit

from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, STORAGE_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.features.backups.services.backup_list import ask_vault
from controlplane.features.imports.commands.sources import (
    ChangeImportSource,
    CreateImportSource,
    DeleteImportSource,
    with_defaults,
)
from controlplane.features.imports.places import place_of, place_with
from controlplane.features.imports.schemas import (
    HostKeyView,
    ImportSourceList,
    ImportSourcePatch,
    ImportSourceView,
    NewImport,
    NewImportSource,
    PlaceOfSource,
    SourceVmList,
    SourceVmQuery,
)
from controlplane.features.imports.services.plans import options_for, plan_vm
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run, is_dry_run
from controlplane.services.resources.named_resources import ResourceKind, find_item, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs, shown
from controlplane.services.spec.cloud_init import seal
from controlplane.services.spec.validation import name_faults
from controlplane.state.cluster_state import ClusterState, Versioned
from controlplane.state.record_kinds import RESOURCES
from shared.errors import FieldError, NotFound, SourceFailed, ValidationFailed
from shared.messages.source_calls import HostKeyRead, ListVms, ReadHostKey, VmsFound
from shared.messages.source_vms import KEY_SEPARATOR, FoundVm, keys_in
from shared.model import DEFAULT_TENANT
from shared.parts.import_sources import CERTIFICATE_KEY
from shared.records.backups import BackupTarget
from shared.records.cloud_init import SealedSeed, Seed
from shared.records.clouds import Cloud
from shared.records.imports import CLOUD_SCHEME, Import, ImportSource, SourceKind

# Clients and proxies wait a minute for an answer. Proxmox VE takes seconds for each question.
LIST_LIMIT_S = 50.0
# What people call the network of a NIC that is in none there.
UNNAMED = "unnamed"
_VSPHERE = "vsphere://"
_PRIVILEGE_CODES = ("missing_privileges", "cannot_control")


@needs(write_permission(ImportSource))
async def probe_import_source(
    context: Context, principal: Principal, place: PlaceOfSource
) -> HostKeyView:
    """Return the key that a machine shows to a target's vault, and the line that lets the vault in.

    Raises Forbidden, ValidationFailed, UpgradeUnfinished, Unavailable, what the vault refuses with.
    """
    no_key = FieldError("/url", "not_allowed", "a cloud has no host key")
    target = _checked_target(context.state, place, [no_key] * place.url.startswith(CLOUD_SCHEME))
    read = await ask_vault(context, target.id, ReadHostKey(url=place.url), HostKeyRead)
    return HostKeyView(
        host_key=read.host_key,
        fingerprint=fingerprint_of(read.host_key),
        authorized_line=read.authorized_line,
    )


@needs(write_permission(ImportSource))
async def create_import_source(
    context: Context, principal: Principal, new: NewImportSource
) -> ImportSourceView:
    """Create a source, which need not let the vault in yet; a password is tried once.

    Raises what ``probe_import_source`` raises, NameTaken, and what committing raises.
    """
    faults = [*name_faults(new.name), *_password_faults(new.url, new.password, is_new=True)]
    faults += _host_key_faults(new.url, new.host_key or None, is_new=True)
    target, url = _checked_target(context.state, new, faults), new.url.rstrip("/")
    source = ImportSource(
        id=context.new_id(RESOURCES[ImportSource]),
        name=new.name,
        created_at=context.clock.now(),
        url=url,
        target=target.id,
        host_key=new.host_key or "",
        authorized_line="",
    )
    source = with_defaults(source, new.networks, new.pool)
    if is_dry_run(context):  # It ends at the first call to the vault.
        await dry_run(context, CreateImportSource(source=source, by=principal.author))
    line = ""
    if source.cloud_name:
        await source_vms(context, source)  # This shows that the vault may call the provider.
    else:
        line = await _line_for(context, target.id, url, source.host_key)
    login = None if new.password is None else await _tried_login(context, source, new.password)
    source = replace(source, authorized_line=line, login=login.id if login else "")
    command = CreateImportSource(source=source, login=login, by=principal.author)
    return item_after(context, IMPORT_SOURCES, await context.execute(command))


@needs(write_permission(ImportSource))
async def change_import_source(
    context: Context, principal: Principal, reference: str, patch: ImportSourcePatch
) -> ImportSourceView:
    """Change a source. Raises Forbidden, NotFound, ValidationFailed, what committing raises."""
    source = find_item(context, principal, IMPORT_SOURCES, reference).record
    faults = (
        *_password_faults(source.url, patch.password, is_new=False),
        *_host_key_faults(source.url, patch.host_key, is_new=False),
    )
    if faults:
        raise ValidationFailed(faults)
    line = login = None
    if patch.host_key is not None:
        line = await _line_for(context, source.target, source.url, patch.host_key)
    if patch.password is not None:
        changed = replace(source, host_key=patch.host_key or source.host_key)
        login = await _tried_login(context, changed, patch.password)
    command = ChangeImportSource(
        login=login,
        source_id=source.id,
        host_key=patch.host_key,
        authorized_line=line,
        networks=patch.networks,
        pool=patch.pool,
        by=principal.author,
    )
    return item_after(context, IMPORT_SOURCES, await context.execute(command))


@needs(write_permission(Import))
async def list_source_vms(
    context: Context, principal: Principal, reference: str, query: SourceVmQuery
) -> SourceVmList:
    """Return the VMs of a source, each with the plan of a copy for the request's tenant.

    Raises Forbidden, NotFound, Unavailable, SourceFailed.
    """
    source = find_item(context, principal, IMPORT_SOURCES, reference).record
    if query.folder and source.kind is not SourceKind.VSPHERE:
        raise ValidationFailed((FieldError("/folder", "not_allowed", "only vSphere has folders"),))
    found = await source_vms(context, source, folder=query.folder or "")
    if query.folder and not found:
        raise NotFound(f"{source.name!r} has no VM in a folder {shown(query.folder)}")
    imports = (stored.record for stored in context.state.all_of(Import))
    known = {each.key: each for each in imports if each.source == source.id}
    # The source lists each bare disk alone, also those that an import has joined to one VM.
    if joined := [key for key in known if KEY_SEPARATOR in key]:
        whole = [vm for vm in await source_vms(context, source, *joined) if vm.key in joined]
        disks = {key for vm in whole for key in keys_in(vm.key)}
        found = (*whole, *(vm for vm in found if vm.key not in disks))
    plans = []
    for vm in sorted(found, key=lambda each: (each.name, each.key)):
        record = known.get(vm.key)
        tenant = principal.scope.tenant if record is None else record.for_tenant
        options = options_for(source, vm, record, NewImport(source=source.id, vm=vm.key), tenant)
        plans.append(plan_vm(context.state, source, vm, record, options).view)
        await asyncio.sleep(0)  # Each plan scans all VMs and nodes.
    return SourceVmList(items=tuple(plans))


async def source_vms(
    context: Context,
    source: ImportSource,
    *wanted: str,
    folder: str = "",
    for_rollback: bool = False,
    uuid: str = "",
) -> tuple[FoundVm, ...]:
    """Return all VMs of a source, or those of some names or keys. Raises as ``ask_vault``."""
    request = ListVms(
        place=place_of(context.state, context.encryptor, source),
        wanted=wanted,
        folder=folder,
        for_rollback=for_rollback,
        uuid=uuid,
    )
    found = await ask_vault(context, source.target, request, VmsFound, LIST_LIMIT_S)
    return tuple(map(_with_named_networks, found.vms))


def _password_faults(url: str, password: str | None, *, is_new: bool) -> Iterator[FieldError]:
    if not url.startswith(_VSPHERE) and password is not None:
        login = "the cloud's credentials" if url.startswith(CLOUD_SCHEME) else "its SSH key"
        message = f"is for vSphere only: the vault logs in with {login}"
        yield FieldError("/password", "not_allowed", message)
    elif url.startswith(_VSPHERE) and password is None and is_new:
        yield FieldError("/password", "missing", "is required for vSphere (--password-file)")


def _host_key_faults(url: str, host_key: str | None, *, is_new: bool) -> Iterator[FieldError]:
    if url.startswith(CLOUD_SCHEME) and host_key is not None:
        yield FieldError("/host_key", "not_allowed", "a cloud has no host key: leave it out")
    elif not url.startswith(CLOUD_SCHEME) and host_key is None and is_new:
        yield FieldError("/host_key", "missing", "is required")


async def _tried_login(context: Context, source: ImportSource, password: str) -> SealedSeed:
    """Return a password encrypted, once the source has accepted it, and lets its user import.

    Raises SourceFailed, Unavailable.
    """
    login = seal(context, DEFAULT_TENANT, Seed(hostname="", env={"password": password}))
    request = ListVms(place=place_with(replace(source, login=login.id), password), at_most=10)
    vms = (await ask_vault(context, source.target, request, VmsFound, LIST_LIMIT_S)).vms
    lacks = [[o.message for o in vm.obstacles if o.code in _PRIVILEGE_CODES] for vm in vms]
    if vms and all(lacks):
        raise SourceFailed(f"no VM there can be imported; {vms[0].name}: {'; '.join(lacks[0])}")
    return login


def _with_named_networks(vm: FoundVm) -> FoundVm:
    """Give each nameless network a name of its own: nothing says that they are the same one."""
    names = (f"{UNNAMED}-{number}" if number > 1 else UNNAMED for number in itertools.count(1))
    return replace(
        vm, nics=tuple(replace(nic, network=nic.network or next(names)) for nic in vm.nics)
    )


def _checked_target(
    state: ClusterState, place: PlaceOfSource, faults: list[FieldError]
) -> BackupTarget:
    """Return the target for a source. Raises ValidationFailed, UpgradeUnfinished."""
    require_level(state, STORAGE_LEVEL, "imports")
    if place.url.startswith(_VSPHERE):
        require_level(state, TOPOLOGY_LEVEL, "imports from vSphere")
    if place.url.startswith(CLOUD_SCHEME):
        require_level(state, REVIEW_LEVEL, "imports from a cloud")
        name = place.url.removeprefix(CLOUD_SCHEME).rstrip("/")
        if state.id_by_name(Cloud, name) is None:
            message = f"there is no cloud {shown(name)}: see novacron cloud ls"
            faults.append(FieldError("/url", "not_found", message))
    try:
        has_password = urlsplit(place.url).password is not None
    except ValueError as error:
        faults.append(FieldError("/url", "bad_format", str(error)))
    else:
        login = "give it with --password-file" if _VSPHERE in place.url else "SSH needs none"
        message = f"must not contain a password: {login}"
        faults += (FieldError("/url", "not_allowed", message),) * has_password
    every = sorted(stored.record.name for stored in state.all_of(BackupTarget))
    wanted = every[0] if place.target is None and len(every) == 1 else place.target
    target = None if wanted is None else state.named(BackupTarget, wanted)
    if target is None:
        faults.append(_no_target(wanted, every))
    if target is None or faults:
        raise ValidationFailed(tuple(faults))
    return target


def _no_target(wanted: str | None, every: list[str]) -> FieldError:
    if not every:
        message = "copies are stored in a backup target, and there is none yet: see docs/backup.md"
    elif wanted is None:
        message = f"specify a backup target for the copies: {', '.join(every)}"
    else:
        message = f"there is no backup target {shown(wanted)}; available: {', '.join(every)}"
    return FieldError("/target", "missing" if wanted is None else "not_found", message)


async def _line_for(context: Context, target_id: str, url: str, host_key: str) -> str:
    """Return the line that lets the vault in. Raises ValidationFailed for another key."""
    read = await ask_vault(context, target_id, ReadHostKey(url=url), HostKeyRead)
    if read.host_key != host_key:
        message = (
            f"the host presents the key {fingerprint_of(read.host_key)}, not "
            f"{fingerprint_of(host_key)}: verify the fingerprint on that host"
        )
        raise ValidationFailed((FieldError("/host_key", "not_allowed", message),))
    return read.authorized_line


def fingerprint_of(host_key: str) -> str:
    """Return a key as ``ssh-keygen -l`` shows it, and a certificate as browsers do."""
    try:
        blob = base64.b64decode(host_key.partition(" ")[2])
    except binascii.Error:
        return "(not a key)"
    if host_key.startswith(CERTIFICATE_KEY):
        return blob.hex(":").upper()
    return "SHA256:" + base64.b64encode(hashlib.sha256(blob).digest()).decode().rstrip("=")


def _view(context: Context, versioned: Versioned[ImportSource]) -> ImportSourceView:
    source, state = versioned.record, context.state
    target = state.find(BackupTarget, source.target)
    return view_from(
        ImportSourceView,
        source,
        cloud=source.cloud_name or None,
        target_name="" if target is None else target.name,
        fingerprint=source.host_key and fingerprint_of(source.host_key),
        imports=sum(stored.record.source == source.id for stored in state.all_of(Import)),
    )


IMPORT_SOURCES = ResourceKind(
    record=ImportSource,
    item=ImportSourceView,
    listing=ImportSourceList,
    view=_view,
    delete=lambda source_id, by: DeleteImportSource(source_id=source_id, by=by),
    deletes="Remove an import source that has no imports; the source host is not changed",
    create=create_import_source,
    creates="Create an import source: vSphere, Proxmox VE, libvirt, a directory or a cloud",
    secrets=frozenset({"password"}),
)
