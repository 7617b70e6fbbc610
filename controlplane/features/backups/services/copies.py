"""Copies targets to buckets, and recovers them. Key and passphrase only pass through to a vault."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from datetime import datetime
from typing import Annotated, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.backups.commands.copies import (
    COPIES,
    RecordCopy,
    RequestRecovery,
    registration,
)
from controlplane.features.backups.sagas.recover import RECOVERING
from controlplane.features.backups.services.backup_targets import (
    BACKUP_TARGETS,
    BackupTargetView,
    find_vault,
)
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import start_operation
from controlplane.services.resources.named_resources import find_item, item_after
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs
from controlplane.services.spec.validation import name_faults
from shared.errors import (
    FieldError,
    MalformedRequest,
    NovacronError,
    StateConflict,
    ValidationFailed,
)
from shared.journals.backups import FetchJournal
from shared.messages.buckets import (
    BucketKey,
    CopyChecked,
    FetchCopy,
    FetchPlan,
    RecoveryPoint,
    SetCopy,
    StopCopy,
)
from shared.messages.vault import (
    Accepted,
    EndJob,
    ReadStatus,
    VaultJobState,
    VaultRequest,
    VaultStatus,
)
from shared.parts.cluster.buckets import BucketPlace, CopyState, Protection
from shared.records.backups import BackupTarget, Vault
from shared.text.names import Name, Reference

A = TypeVar("A")

# The vault lists the bucket, and tries what its key may do there.
BUCKET_LIMIT_S = 300.0
SECRETS = frozenset({"access_key_id", "secret_access_key", "passphrase"})
_LOOPBACK = r"localhost|127(\.\d{1,3}){3}|\[::1\]"
Text = Annotated[str, Meta(max_length=1024)]
Secret = Annotated[str, Meta(min_length=1, max_length=1024)]


class InBucket(Struct, frozen=True, kw_only=True):
    url: Text
    endpoint: Text = ""
    region: Text = ""
    access_key_id: Secret
    secret_access_key: Secret

    def __repr__(self) -> str:
        return f"{type(self).__name__}(…)"  # the secrets stay out of logs


class BucketCopyOrder(InBucket, frozen=True, kw_only=True):
    """``url`` is ``s3://BUCKET/PREFIX``; without an ``endpoint``, the bucket is at AWS. Only the
    vault stores the key. ``mib_per_s`` limits uploads; 0 for no limit. ``take_over`` names the
    vault that has written there so far. ``allow_unprotected`` accepts a bucket in which a stolen
    key could destroy the copy. ``forget_vanished`` also deletes from the copy what has vanished
    from the target.
    """

    mib_per_s: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    take_over: Text = ""
    allow_unprotected: bool = False
    forget_vanished: bool = False


class BucketCopyPlan(Struct, frozen=True, kw_only=True):
    """``protection`` has the checks against a stolen key; ``pending_bytes`` would be uploaded."""

    protection: tuple[Protection, ...]
    pending_bytes: int


class BucketRecoveryOrder(InBucket, frozen=True, kw_only=True):
    """The copy at ``url`` is downloaded to the empty directory ``to`` of ``vault``, and becomes the
    target ``name``. ``at`` chooses the last recovery point up to that time; by default the newest.
    Nothing is written to the bucket.
    """

    name: Name
    vault: Reference | None = None
    to: Text
    passphrase: Secret
    at: Annotated[datetime, Meta(tz=True)] | None = None


class BucketRecoveryPlan(Struct, frozen=True, kw_only=True):
    """The newest recovery ``points``. ``chosen`` would be downloaded, into ``free_bytes``."""

    points: tuple[RecoveryPoint, ...]
    chosen: RecoveryPoint
    free_bytes: int
    notes: tuple[str, ...]


@needs(write_permission(BackupTarget))
async def copy_target(
    context: Context, principal: Principal, reference: str, order: BucketCopyOrder
) -> BackupTargetView:
    """Begin or change a target's copy. Raises what ``plan_copy`` and committing raise."""
    vault, request = _copy_request(context, principal, reference, order)
    _check_preconditions(
        context, RecordCopy(target_id=request.target, copy=None, by=principal.author)
    )
    checked = await _ask(context, vault, request, CopyChecked)
    # The next poll brings the vault's own state.
    copy = CopyState(
        place=request.place,
        since=context.clock.now(),
        mib_per_s=order.mib_per_s,
        allow_unprotected=order.allow_unprotected,
        protection=checked.protection,
    )
    with suppress(NovacronError):
        status = await _ask(context, vault, ReadStatus(), VaultStatus)
        copy = next((it.copy for it in status.targets if it.target == request.target), None) or copy
    command = RecordCopy(target_id=request.target, copy=copy, by=principal.author)
    return item_after(context, BACKUP_TARGETS, await context.execute(command))


@needs(write_permission(BackupTarget))
async def plan_copy(
    context: Context, principal: Principal, reference: str, order: BucketCopyOrder
) -> BucketCopyPlan:
    """Raises NotFound, ValidationFailed, UpgradeUnfinished, and what the vault refuses with."""
    vault, request = _copy_request(context, principal, reference, order)
    checked = await _ask(context, vault, replace(request, dry_run=True), CopyChecked)
    return BucketCopyPlan(protection=checked.protection, pending_bytes=checked.pending_bytes)


@needs(write_permission(BackupTarget))
async def stop_copy(context: Context, principal: Principal, reference: str) -> BackupTargetView:
    """End a target's copying. Raises NotFound, UpgradeUnfinished, Unavailable."""
    target, vault = _target_and_vault(context, principal, reference)
    command = RecordCopy(target_id=target.id, copy=None, by=principal.author)
    _check_preconditions(context, command)
    await _ask(context, vault, StopCopy(target=target.id), Accepted)
    return item_after(context, BACKUP_TARGETS, await context.execute(command))


@needs(write_permission(BackupTarget))
async def recover_target(
    context: Context, principal: Principal, order: BucketRecoveryOrder
) -> OperationView:
    """Let a vault begin a download. Raises what ``plan_recovery`` and committing raise."""
    vault, request, command = await _recovery(context, principal, order)
    await _ask(context, vault, replace(request, dry_run=True), FetchPlan)
    try:
        await _ask(context, vault, request, VaultJobState)
        return await start_operation(context, command)
    except (NovacronError, asyncio.CancelledError):
        # If the operation was committed after all, it fails and names the remedy.
        with suppress(NovacronError):
            await context.vaults(vault, EndJob(work=request.work))
        raise


@needs(write_permission(BackupTarget))
async def plan_recovery(
    context: Context, principal: Principal, order: BucketRecoveryOrder
) -> BucketRecoveryPlan:
    """Raises ValidationFailed, StateConflict, UpgradeUnfinished, what the vault refuses with."""
    vault, request, command = await _recovery(context, principal, order)
    plan = await _ask(context, vault, replace(request, dry_run=True), FetchPlan)
    return BucketRecoveryPlan(
        points=plan.points, chosen=plan.chosen, free_bytes=plan.free_bytes, notes=command.notes
    )


def _check_preconditions(context: Context, command: RecordCopy) -> None:
    """The vault acts before the commit, so a stale If-Match must be refused first."""
    if isinstance(context.execute, ConditionalWrite):
        context.execute.check(command)


def _target_and_vault(
    context: Context, principal: Principal, reference: str
) -> tuple[BackupTarget, Vault]:
    require_level(context.state, REVIEW_LEVEL, COPIES)
    target = find_item(context, principal, BACKUP_TARGETS, reference).record
    vault = context.state.find(Vault, target.vault)
    assert vault is not None, "a vault with targets cannot be removed"
    return target, vault


def _copy_request(
    context: Context, principal: Principal, reference: str, order: BucketCopyOrder
) -> tuple[Vault, SetCopy]:
    target, vault = _target_and_vault(context, principal, reference)
    faults: list[FieldError] = []
    place, key = _bucket(order, faults)
    if target.url.startswith("ssh://"):
        message = f"{target.name} is an SSH target: only a directory of a vault can be copied"
        faults.append(FieldError("", "not_allowed", message))
    if faults:
        raise ValidationFailed(tuple(faults))
    return vault, SetCopy(
        target=target.id,
        vault=vault.name,
        place=place,
        key=key,
        mib_per_s=order.mib_per_s,
        take_over=order.take_over,
        allow_unprotected=order.allow_unprotected,
        forget_vanished=order.forget_vanished,
    )


async def _recovery(
    context: Context, principal: Principal, order: BucketRecoveryOrder
) -> tuple[Vault, FetchCopy, RequestRecovery]:
    require_level(context.state, REVIEW_LEVEL, COPIES)
    faults = [*name_faults(order.name)]
    place, key = _bucket(order, faults)
    if not re.fullmatch(r"/[\x21-\x7e]+", order.to):
        message = "must be an absolute path on the vault without spaces, such as /srv/backups/main"
        faults.append(FieldError("/to", "bad_format", message))
    vault = find_vault(context, order.vault, faults)
    if vault is None or faults:
        raise ValidationFailed(tuple(faults))
    known = context.state.named(BackupTarget, order.name)
    journal = FetchJournal(
        work=context.new_id("fetch"),
        target=context.new_id("backup-target") if known is None else known.id,
        name=order.name,
        vault=vault.id,
        to=order.to,
        at=context.clock.now(),
    )
    by = principal.author
    replaced = (
        f"this replaces the existing target {order.name} and ends its copy, and its files stay "
        "where they are; for a drill, choose another name"
    )
    command = RequestRecovery(
        journal=journal,
        steps=RECOVERING.names,
        no_return=RECOVERING.no_return,
        notes=() if known is None else (replaced,),
        by=by,
    )
    # What the cluster would refuse must not be downloaded.
    await dry_run(context, command)
    await dry_run(context, registration(journal, known, by))
    request = FetchCopy(
        work=journal.work,
        place=place,
        key=key,
        passphrase=order.passphrase,
        to=order.to,
        at=order.at,
    )
    return vault, request, command


def _bucket(order: InBucket, faults: list[FieldError]) -> tuple[BucketPlace, BucketKey]:
    """No message repeats a value: a key may have been pasted into it."""
    if not re.fullmatch(r"s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/[\x21-\x7e]*)?", order.url):
        message = "must be s3://BUCKET/PREFIX, such as s3://acme-backups/main"
        faults.append(FieldError("/url", "bad_format", message))
    server = re.fullmatch(r"(https?)://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?/?", order.endpoint)
    if order.endpoint and server is None:
        message = "must be https://HOST or https://HOST:PORT, without a user or a path"
        faults.append(FieldError("/endpoint", "bad_format", message))
    elif server and server[1] == "http" and not re.fullmatch(_LOOPBACK, server[2]):
        message = "must use https://: http:// is only allowed to the vault's loopback address"
        faults.append(FieldError("/endpoint", "not_allowed", message))
    if not re.fullmatch(r"[\w-]{0,64}", order.region, re.ASCII):
        faults.append(FieldError("/region", "bad_format", "must be a name such as eu-central-1"))
    return (
        BucketPlace(url=order.url, endpoint=order.endpoint, region=order.region),
        BucketKey(access_key_id=order.access_key_id, secret_access_key=order.secret_access_key),
    )


async def _ask(context: Context, vault: Vault, request: VaultRequest, kind: type[A]) -> A:
    try:
        answer = await context.vaults(vault, request, BUCKET_LIMIT_S)
    except MalformedRequest as error:
        if "does not support this request" not in str(error):
            raise
        raise StateConflict(
            f"vault {vault.name} is too old for copies in buckets: upgrade it to 0.8 or later"
        ) from error
    assert isinstance(answer, kind), "the answer to this request"
    return answer
