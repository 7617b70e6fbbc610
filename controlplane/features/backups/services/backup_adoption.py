"""Lets a vault take over a backup target that has backups, and rebuilds their index."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.features.backups.commands.backup_targets import (
    SERIES_INDEXED_AT_ONCE,
    CreateBackupTarget,
    IndexBackups,
    MoveBackupTarget,
)
from controlplane.features.backups.sagas.recover import ADOPT_LIMIT_S
from controlplane.features.backups.services.backup_targets import (
    BACKUP_TARGETS,
    BackupTargetView,
    PlaceOfTarget,
    checked_vault,
    forget_target,
)
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.resources.named_resources import item_after
from controlplane.services.scope import needs
from shared.errors import StateConflict
from shared.messages.vault import AdoptTarget, ReadStatus, TargetAdopted, VaultStatus
from shared.records.backups import BackupSeries, BackupTarget, Vault


class AdoptedBackupTarget(PlaceOfTarget, frozen=True, kw_only=True):
    """An existing target of another or a lost vault, with the passphrase shown at its creation. If
    the name is that of a registered target, ``vault`` takes that target over.
    """

    passphrase: Annotated[str, Meta(min_length=1, max_length=1024)]

    def __repr__(self) -> str:
        return f"AdoptedBackupTarget(name={self.name!r}, …)"  # the passphrase stays out of logs


@needs(write_permission(BackupTarget))
async def adopt_backup_target(
    context: Context, principal: Principal, order: AdoptedBackupTarget
) -> BackupTargetView:
    """Adopt a target and return it. After a failure it can be repeated as it is.

    Raises Forbidden, ValidationFailed, NameTaken, StateConflict, UpgradeUnfinished, what the vault
    refuses with, and what committing raises.
    """
    vault = checked_vault(context, order)
    known = context.state.named(BackupTarget, order.name)
    by, as_of = principal.author, context.clock.now()
    command: Command[str]
    if known is None:
        target = BackupTarget(
            id=context.new_id("backup-target"),
            name=order.name,
            created_at=as_of,
            vault=vault.id,
            url=order.url,
        )
        command = CreateBackupTarget(target=target, by=by)
    else:
        command = MoveBackupTarget(target_id=known.id, vault=vault.id, url=order.url, by=by)
    # A target that the cluster would refuse must not be adopted.
    target_id = await dry_run(context, command)
    expected = await _expected_backups(context, known, vault, order.url)
    request = AdoptTarget(target=target_id, url=order.url, passphrase=order.passphrase)
    found = await context.vaults(vault, request, ADOPT_LIMIT_S)
    assert isinstance(found, TargetAdopted), "the answer to this request"
    there = (backup.id for series in found.series for backup in series.backups)
    if known is not None and expected and expected.isdisjoint(there):
        await forget_target(context, replace(known, vault=vault.id))
        raise StateConflict(
            f"{order.url} has none of the backups of target {known.name!r}, so it seems to be "
            "another target: adopt it under another name"
        )
    write = context.execute
    assert isinstance(write, ConditionalWrite), "an adoption is the request of a client"
    alone, _ = write.split()
    await ConditionalWrite(alone)(command)
    for first in range(0, len(found.series), SERIES_INDEXED_AT_ONCE):
        series = found.series[first : first + SERIES_INDEXED_AT_ONCE]
        index = IndexBackups(target_id=target_id, series=series, as_of=as_of)
        await ConditionalWrite(alone)(index)
    if known is not None and known.vault != vault.id:
        await forget_target(context, known)
    return item_after(context, BACKUP_TARGETS, target_id)


async def _expected_backups(
    context: Context, known: BackupTarget | None, vault: Vault, url: str
) -> set[str]:
    """Return the ids of a target's backups, of which its new place must have at least one.

    None are needed on a vault that has the target's passphrase, because that compares it.
    """
    if known is None or (known.vault, known.url) == (vault.id, url):
        return set()
    every = (stored.record for stored in context.state.all_of(BackupSeries))
    ids = {backup.id for series in every if series.target == known.id for backup in series.backups}
    if not ids:
        return ids
    status = await context.vaults(vault, ReadStatus())
    assert isinstance(status, VaultStatus), "the answer to this request"
    return set() if any(state.target == known.id for state in status.targets) else ids
