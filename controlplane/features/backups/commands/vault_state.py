"""Records what a vault says of itself and its targets, and only what has changed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from shared.journals.backups import FetchJournal
from shared.messages.vault import VaultStatus
from shared.parts.cluster.buckets import CopyState
from shared.records.backups import BackupTarget, Vault
from shared.text.units import GIB

# Of the free space: each backup changes it a little, and nobody decides by that.
FREE_CHANGE = 0.05
PENDING_CHANGE_BYTES = GIB
UNKNOWN_TARGET = (
    "it is not registered on its vault: adopt it again with its passphrase (novacron backup target "
    "adopt)"
)
COPY_LOST = (
    "its vault no longer has the settings of the copy, which nobody has stopped: set it up again "
    "(novacron backup target copy)"
)


class NoteVault(Struct, frozen=True, kw_only=True):
    """``status`` is None for a vault that does not answer, for the reason ``problem``."""

    vault_id: str
    status: VaultStatus | None
    problem: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vault = transaction.find(Vault, self.vault_id)
        if vault is None:
            return
        targets = transaction.all_of(BackupTarget)
        for record in list(noted(vault, targets, self.status, self.problem)):
            before = transaction.find(type(record), record.id)
            assert before is not None, "only what is there is noted"
            if bool(before.problem) is not bool(record.problem):
                kind = "vault" if isinstance(record, Vault) else "backup_target"
                transaction.event(
                    f"{kind}.{'unusable' if record.problem else 'usable'}",
                    record.id,
                    self.by,
                    name=record.name,
                    detail=record.problem,
                )
            if isinstance(record, BackupTarget) and _has_lost_copy(transaction, record):
                transaction.event(
                    "backup_target.copy_lost",
                    record.id,
                    self.by,
                    name=record.name,
                    detail=COPY_LOST,
                )
            transaction.put(record)


def _has_lost_copy(transaction: Transaction, target: BackupTarget) -> bool:
    """A recovery that replaces a target ends its copy on purpose."""
    if target.copy is not None or transaction.resource(BackupTarget, target.id).copy is None:
        return False
    return not any(isinstance(it.saga, FetchJournal) for it in transaction.operations_on(target.id))


def noted(
    vault: Vault, targets: Iterable[BackupTarget], status: VaultStatus | None, problem: str
) -> Iterator[Vault | BackupTarget]:
    """Yield the records that a vault's answer changes. One that is away has no news of targets."""
    version = vault.version if status is None else status.version
    changed = replace(vault, version=version, problem=problem)
    if changed != vault:
        yield changed
    if status is None:
        return
    states = {each.target: each for each in status.targets}
    for target in targets:
        if target.vault != vault.id:
            continue
        state = states.get(target.id)
        if state is None:
            found = replace(target, problem=UNKNOWN_TARGET)
        else:
            free = state.free_bytes if _differs(target.free_bytes, state.free_bytes) else None
            found = replace(
                target,
                free_bytes=target.free_bytes if free is None else free,
                problem=state.problem,
                disks=state.disks,
                copy=_copy(target.copy, state.copy),
            )
        if found != target:
            yield found


def _copy(before: CopyState | None, now: CopyState | None) -> CopyState | None:
    """Return the state to record: small steps of an upload's progress are left out."""
    if before is None or now is None or not (before.pending_bytes and now.pending_bytes):
        return now
    step = max(PENDING_CHANGE_BYTES, FREE_CHANGE * before.pending_bytes)
    is_close = abs(now.pending_bytes - before.pending_bytes) < step
    return (
        before if is_close and replace(now, pending_bytes=before.pending_bytes) == before else now
    )


def _differs(before: int | None, now: int | None) -> bool:
    if before is None or now is None:
        return before is not now
    return abs(now - before) > FREE_CHANGE * before
