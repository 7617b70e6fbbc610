"""Serves backup targets: a vault makes or adopts them, and alone keeps their passphrases."""

from __future__ import annotations

import logging
from datetime import datetime
from typing import Annotated
from urllib.parse import urlsplit

from msgspec import Meta, Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.features.backups.commands.backup_targets import (
    CreateBackupTarget,
    DeleteBackupTarget,
)
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.resources.named_resources import (
    ResourceKind,
    item_after,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs, shown
from controlplane.services.spec.validation import name_faults
from controlplane.state.cluster_state import Versioned
from shared.errors import FieldError, NovacronError, ValidationFailed
from shared.messages.vault import ForgetTarget, MakeTarget, TargetMade
from shared.parts.cluster.buckets import CopyState
from shared.records.backups import BackupTarget, Vault
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.names import Name, Reference

log = logging.getLogger("controlplane.services.backup.backup_targets")

# A vault makes a repository, or asks a host behind ssh for one.
MAKE_LIMIT_S = 25.0 * TIMEOUT_FACTOR
TargetUrl = Annotated[
    str,
    Meta(
        max_length=1024,
        pattern=r"^(/|ssh://)[\x21-\x7e]+$",
        description="a directory on the vault, such as /backup, or ssh://USER@HOST/DIRECTORY",
    ),
]

# Without the vault's own problem, which has its address: users of tenants see targets, too.
_VAULT_UNUSABLE = "its vault cannot be used"


class PlaceOfTarget(Struct, frozen=True, kw_only=True):
    """``url`` is a directory of the vault, or ``ssh://`` and a host with borg. ``vault`` can be
    left out while there is only one.
    """

    name: Name
    vault: Reference | None = None
    url: TargetUrl


class NewBackupTarget(PlaceOfTarget, frozen=True, kw_only=True):
    """An empty location for backups: a directory on the vault, or an ``ssh://`` URL of a host with
    borg.
    """


class BackupTargetView(Struct, frozen=True, kw_only=True):
    """``problem`` is why the target is unusable, or null. ``passphrase`` is returned only on
    creation: without it, backups are lost if the vault is lost. Members of tenants see the name and
    the problem. ``copy`` is its copy in a bucket, or null.
    """

    id: str
    name: str
    created_at: datetime
    vault: str
    vault_name: str
    url: str
    free_bytes: int | None
    problem: str | None
    copy: CopyState | None
    passphrase: str | None = None

    def __repr__(self) -> str:
        return f"BackupTargetView(id={self.id!r}, …)"  # the passphrase stays out of logs


class BackupTargetList(Struct, frozen=True, kw_only=True):
    items: tuple[BackupTargetView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(BackupTarget))
async def create_backup_target(
    context: Context, principal: Principal, new: NewBackupTarget
) -> BackupTargetView:
    """Let a vault make a target, and return it with the only copy of its passphrase.

    Raises Forbidden, ValidationFailed, NameTaken, StateConflict, UpgradeUnfinished, what the vault
    refuses with, and what committing raises.
    """
    vault = checked_vault(context, new)
    command = CreateBackupTarget(
        target=BackupTarget(
            id=context.new_id("backup-target"),
            name=new.name,
            created_at=context.clock.now(),
            vault=vault.id,
            url=new.url,
        ),
        by=principal.author,
    )
    # A target that the cluster would refuse must not be made.
    await dry_run(context, command)
    request = MakeTarget(target=command.target.id, url=new.url)
    made = await context.vaults(vault, request, MAKE_LIMIT_S)
    assert isinstance(made, TargetMade), "the answer to this request"
    created = item_after(context, BACKUP_TARGETS, await context.execute(command))
    return replace(created, passphrase=made.passphrase)


async def forget_target(context: Context, target: BackupTarget) -> None:
    """Let a vault forget a target that is no longer its own; a lost one has nothing to forget."""
    vault = context.state.find(Vault, target.vault)
    if vault is None:
        return
    try:
        await context.vaults(vault, ForgetTarget(target=target.id))
    except NovacronError as error:
        log.warning(
            "vault %s has not unregistered backup target %s: %s", vault.name, target.name, error
        )


def checked_vault(context: Context, new: PlaceOfTarget) -> Vault:
    """Return the vault for a target. Raises ValidationFailed, UpgradeUnfinished."""
    require_level(context.state, HARDWARE_LEVEL, "backups")
    faults = [*name_faults(new.name)]
    try:
        if urlsplit(new.url).password is not None:
            message = "must not contain a password: the vault logs in with its SSH key"
            faults.append(FieldError("/url", "not_allowed", message))
    except ValueError:
        faults.append(FieldError("/url", "bad_format", "is not a URL: check its brackets"))
    found = find_vault(context, new.vault, faults)
    if found is None or faults:
        raise ValidationFailed(tuple(faults))
    return found


def find_vault(context: Context, reference: str | None, faults: list[FieldError]) -> Vault | None:
    """Return the vault that is named, or the only one."""
    every = sorted(stored.record.name for stored in context.state.all_of(Vault))
    wanted = every[0] if reference is None and len(every) == 1 else reference
    found = None if wanted is None else context.state.named(Vault, wanted)
    if found is not None:
        return found
    if not every:
        message = "there is no vault yet: add one (novacron backup vault join-token NAME)"
    elif wanted is None:
        message = f"specify a vault: {', '.join(every)}"
    else:
        message = f"there is no vault {shown(wanted)}; available: {', '.join(every)}"
    code = "missing" if wanted is None else "not_found"
    faults.append(FieldError("/vault", code, message))
    return None


def _view(context: Context, versioned: Versioned[BackupTarget]) -> BackupTargetView:
    target = versioned.record
    vault = context.state.find(Vault, target.vault)
    return view_from(
        BackupTargetView,
        target,
        vault_name="" if vault is None else vault.name,
        problem=target.problem or (_VAULT_UNUSABLE if vault and vault.problem else None),
    )


def _narrowed(_: Context, principal: Principal, view: BackupTargetView) -> BackupTargetView:
    """Hide a target's location from callers without cluster-wide read access."""
    if principal.sees_cell:
        return view
    return replace(view, vault="", vault_name="", url="", free_bytes=None, copy=None)


BACKUP_TARGETS = ResourceKind(
    record=BackupTarget,
    item=BackupTargetView,
    listing=BackupTargetList,
    view=_view,
    delete=lambda target_id, by: DeleteBackupTarget(target_id=target_id, by=by),
    deletes="Remove a backup target; its backups are kept, and can be read with the passphrase",
    after_deletion=forget_target,
    create=create_backup_target,
    creates="Create a backup target on a vault; the passphrase is returned only once",
    narrowed=_narrowed,
)
