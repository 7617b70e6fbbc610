"""Shows, creates, rewraps and destroys a tenant's key."""

from __future__ import annotations

import re
import ssl

from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import DESTRUCTION_DELAY, is_confirmed, is_in_backup
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.crypto.encryption import (
    KEY_BYTES,
    Encryptor,
    available,
    tenant_secret,
    with_tenant_secret,
)
from controlplane.crypto.tokens import random_bytes
from controlplane.features.encryption import transit
from controlplane.features.encryption.commands.keys import (
    WHAT,
    CancelKeyDestruction,
    CreateTenantKey,
    NoteKeySent,
    RewrapTenantKey,
    ScheduleKeyDestruction,
    blockers,
    check_new_key,
)
from controlplane.features.encryption.port import (
    KeyServerRefused,
    KeyServers,
    KeyServerUnreachable,
    ServerAccess,
)
from controlplane.features.encryption.schemas import (
    DestructionOrder,
    DestructionPlan,
    KeyRequest,
    KeyServerView,
    NewKey,
    TenantKeyView,
)
from controlplane.features.encryption.services import uses
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import is_dry_run, scratch_transaction
from controlplane.services.identity.tenants import TENANTS
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.scope import needs, shown
from controlplane.state.cluster_state import ClusterState
from shared.derived.key_uses import keys_of, present_key
from shared.errors import FieldError, Forbidden, NotFound, TextUnreadable, ValidationFailed
from shared.records.encryption.tenant_keys import KEY_ID_KIND, KeyServer, ServerStatus, TenantKey
from shared.records.federation import Cell
from shared.records.identity import Tenant
from shared.records.volumes import Volume
from shared.text.pem import certificates
from shared.transport import client_tls

LISTED_MAX = 200


@needs(Permission.VMS_READ)
async def get_key(context: Context, principal: Principal, tenant: str) -> TenantKeyView:
    """Raises NotFound for a tenant without a key."""
    return await key_view(context, _key(context, principal, tenant, Permission.CLUSTER_READ).id)


@needs(Permission.DISK_KEYS_WRITE)
async def create_key(
    context: Context, principal: Principal, tenant: str, request: NewKey
) -> TenantKeyView:
    """Raises StateConflict, ValidationFailed, Unavailable, KeyServerRefused and -Unreachable."""
    tenant_id = _tenant(context, principal, tenant, Permission.CLUSTER_WRITE)
    check_new_key(scratch_transaction(context), tenant_id)
    available(context.encryptor, "tenant keys")
    passphrase, now = random_bytes(KEY_BYTES).hex(), context.clock.now()
    key = TenantKey(
        id=context.new_id(KEY_ID_KIND),
        tenant=tenant_id,
        created_at=now,
        updated_at=now,
        fingerprint=transit.fingerprint(passphrase.encode()),
        without_backup=request.without_backup,
    )
    if request == NewKey(without_backup=request.without_backup):
        key = with_tenant_secret(context.encryptor, replace(key, was_local=True), passphrase)
    else:
        access = _access(request, None)
        # A request to wrap may create the transit key.
        if not is_dry_run(context):
            key = await _wrapped(context, replace(key, sent_to=(access.url,)), access, passphrase)
    command = CreateTenantKey(key=key, by=principal.author)
    return await key_view(context, await context.execute(command))


@needs(Permission.DISK_KEYS_WRITE)
async def set_key(
    context: Context, principal: Principal, tenant: str, request: KeyRequest
) -> TenantKeyView:
    """Raises NotFound, ValidationFailed, KeyServerRefused, KeyServerUnreachable."""
    key = _key(context, principal, tenant, Permission.CLUSTER_WRITE)
    old = None if key.server is None else access_of(context.encryptor, key)
    new, servers = _access(request, old), context.ports[KeyServers]
    if key.server is None or old is None:
        passphrase = tenant_secret(context.encryptor, key)
    else:
        try:
            # The old token may have expired, or the old server may have moved with its keys.
            passphrase = await transit.unwrap(servers, new, key.server.ciphertext, key.fingerprint)
        except (KeyServerRefused, KeyServerUnreachable):
            if new.url == old.url:
                raise
            passphrase = await transit.unwrap(servers, old, key.server.ciphertext, key.fingerprint)
    if old is None or old.url != new.url:
        write = context.execute
        commit = write.prepare if isinstance(write, ConditionalWrite) else write
        await commit(NoteKeySent(key_id=key.id, url=new.url, by=principal.author))
    wrapped = await _wrapped(context, key, new, passphrase)
    command = RewrapTenantKey(key=wrapped, by=principal.author)
    return await key_view(context, await context.execute(command))


@needs(Permission.DISK_KEYS_WRITE)
async def destroy_key(
    context: Context, principal: Principal, tenant: str, order: DestructionOrder
) -> TenantKeyView:
    """Raises NotFound, ValidationFailed, InUse."""
    key = _key(context, principal, tenant, Permission.CLUSTER_WRITE)
    if order.confirm != (name := tenant_name(context.state, key)):
        message = f"must be the tenant's name, {name!r}, to confirm that its key is destroyed"
        raise ValidationFailed((FieldError("/confirm", "mismatch", message),))
    command = ScheduleKeyDestruction(key_id=key.id, by=principal.author)
    return await key_view(context, await context.execute(command))


@needs(Permission.DISK_KEYS_WRITE)
async def plan_destruction(
    context: Context, principal: Principal, tenant: str, order: DestructionOrder
) -> DestructionPlan:
    """Raises NotFound."""
    key, state = _key(context, principal, tenant, Permission.CLUSTER_WRITE), context.state
    scheduled = key.destruction if is_confirmed(state.cluster(), key) else None
    return DestructionPlan(
        id=key.id,
        tenant_name=tenant_name(state, key),
        destroy_at=context.clock.now() + DESTRUCTION_DELAY if scheduled is None else scheduled.at,
        blockers=tuple(blockers(RecordView(state), key)),
        stays_readable=tuple(uses.stays_readable(state, key)),
    )


@needs(Permission.DISK_KEYS_WRITE)
async def restore_key(context: Context, principal: Principal, tenant: str) -> TenantKeyView:
    """Raises NotFound, StateConflict."""
    key = _key(context, principal, tenant, Permission.CLUSTER_WRITE)
    command = CancelKeyDestruction(key_id=key.id, by=principal.author)
    return await key_view(context, await context.execute(command))


async def key_view(context: Context, key_id: str) -> TenantKeyView:
    state, cluster = context.state, context.state.cluster()
    key = state.find(TenantKey, key_id)
    if key is None or key.destroyed_at is not None:
        raise NotFound(f"there is no key {key_id}")
    clear, tenant = list(uses.in_clear(state, key.tenant)), state.find(Tenant, key.tenant)
    cells = (state.find(Cell, cell_id) for cell_id in (() if tenant is None else tenant.cells))
    return TenantKeyView(
        id=key.id,
        tenant=key.tenant,
        tenant_name=tenant_name(state, key),
        created_at=key.created_at,
        updated_at=key.updated_at,
        kms=None if key.server is None else _server_view(key.server, key.status),
        backed_up=is_backed_up(state, key),
        destroy_at=None if key.destruction is None else key.destruction.at,
        awaits_confirmation=key.destruction is not None and not is_confirmed(cluster, key),
        stays_readable=tuple(uses.stays_readable(state, key)) if key.destruction else (),
        encrypted_vms=sum(key.id in keys_of(vm) for vm in uses.vms_of(state, key.tenant)),
        encrypted_volumes=sum(stored.record.key == key.id for stored in state.all_of(Volume)),
        running_vms=tuple(uses.running_with(state, key)[:LISTED_MAX]),
        in_clear=tuple(clear[:LISTED_MAX]),
        in_clear_total=len(clear),
        other_cells=tuple(sorted(cell.name for cell in cells if cell is not None)),
    )


def _server_view(server: KeyServer, status: ServerStatus) -> KeyServerView:
    return KeyServerView(
        url=server.url,
        ca=server.ca,
        state=status.state,
        reason=status.reason,
        since=status.since,
        holds_starts=not status.is_cached,
    )


def is_backed_up(state: ClusterState, key: TenantKey) -> bool:
    return is_in_backup(state.cluster(), key.last_number)


def tenant_name(state: ClusterState, key: TenantKey) -> str:
    """Return the name of a key's tenant, or the id of a deleted one."""
    tenant = state.find(Tenant, key.tenant)
    return key.tenant if tenant is None else tenant.name


def access_of(encryptor: Encryptor | None, key: TenantKey) -> ServerAccess:
    assert key.server is not None, "only a wrapped key has a token"
    token = tenant_secret(encryptor, key)
    return ServerAccess(url=key.server.url, ca=key.server.ca, token=token)


def _tenant(context: Context, principal: Principal, reference: str, other: Permission) -> str:
    """Return a tenant's id. A role in one tenant gives no rights in another: that takes ``other``.

    A deleted tenant is found by its id for as long as it has a key.
    """
    keys = (stored.record for stored in context.state.all_of(TenantKey))
    if other in principal.permissions and present_key(keys, reference):
        return reference
    tenant = find_seen(context, principal, TENANTS, reference).record
    if tenant.id != principal.scope.tenant and other not in principal.permissions:
        raise Forbidden(f"the request is for another tenant: use --tenant {tenant.name}")
    return tenant.id


def _key(context: Context, principal: Principal, reference: str, other: Permission) -> TenantKey:
    """Return a tenant's key. After a restore it may have a second one, which its id names."""
    require_level(context.state, REVIEW_LEVEL, WHAT)
    named = context.state.find(TenantKey, reference)
    if named is not None and named.destroyed_at is None:
        _tenant(context, principal, named.tenant, other)
        return named
    tenant_id = _tenant(context, principal, reference, other)
    key = present_key((stored.record for stored in context.state.all_of(TenantKey)), tenant_id)
    if key is None:
        raise NotFound(
            f"tenant {shown(reference)} has no key: create one with novacron tenant key create"
        )
    return key


def _access(request: KeyRequest, old: ServerAccess | None) -> ServerAccess:
    """Return the settings of a request. Raises ValidationFailed with every error."""
    url = (old.url if old else "") if request.kms is None else request.kms
    # A token never goes to another URL than the one that it was given for.
    kept = old if old is not None and old.url == url else ServerAccess(url=url, ca="", token="")
    token = kept.token if request.token is None else request.token.strip()
    errors, ca = [], kept.ca if request.kms_ca is None else request.kms_ca
    try:
        transit.parse_url(url)
    except ValueError:
        message = (
            "must be the https URL of a transit key, such as https://HOST/v1/transit/keys/NAME"
        )
        errors.append(FieldError("/kms", "bad_format" if url else "missing", message))
    if not re.fullmatch(r"[!-~]+", token):
        message = "must be a token that may encrypt and decrypt with the transit key (--token-file)"
        errors.append(FieldError("/token", "bad_format" if token else "missing", message))
    try:
        if ca:
            ca = "".join(certificates(ca.encode(), ""))
            client_tls.trusting(ca_pem=ca)
    except (TextUnreadable, ssl.SSLError, TypeError, ValueError):
        errors.append(FieldError("/kms_ca", "bad_format", "must be a CA certificate as PEM"))
    if errors:
        raise ValidationFailed(tuple(errors))
    return ServerAccess(url=url, ca=ca, token=token)


async def _wrapped(
    context: Context, key: TenantKey, access: ServerAccess, passphrase: str
) -> TenantKey:
    ciphertext = await transit.wrap(context.ports[KeyServers], access, passphrase)
    server = KeyServer(url=access.url, ca=access.ca, ciphertext=ciphertext)
    return with_tenant_secret(context.encryptor, replace(key, server=server), access.token)
