"""Creates, changes and deletes import sources."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, STORAGE_LEVEL, require_level
from shared.derived.problems import named
from shared.errors import InUse, NameTaken, NotFound, StateConflict
from shared.records.backups import BackupTarget
from shared.records.cloud_init import SealedSeed
from shared.records.clouds import Cloud
from shared.records.imports import SOURCES_MAX, Import, ImportSource

NETWORKS_MAX = 500


class CreateImportSource(Struct, frozen=True, kw_only=True, tag="create_import_source"):
    """Returns its id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished."""

    source: ImportSource
    login: SealedSeed | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "imports")
        transaction.resource(BackupTarget, self.source.target)
        if name := self.source.cloud_name:
            require_level(transaction, REVIEW_LEVEL, "imports from a cloud")
            if transaction.by_name(Cloud, name) is None:
                raise NotFound(f"cloud {name} has just been removed")
        others = list(transaction.all_of(ImportSource))
        if same := next((each for each in others if each.url == self.source.url), None):
            raise NameTaken(f"{same.url} is already import source {same.name!r}")
        if len(others) >= SOURCES_MAX:
            raise StateConflict(f"the limit of {SOURCES_MAX} import sources is reached: delete one")
        if self.login is not None:
            transaction.put(self.login)
        return make_named(transaction, self.source, self.by)


class ChangeImportSource(Struct, frozen=True, kw_only=True, tag="change_import_source"):
    """Returns its id. None keeps a field, and in ``networks`` forgets one. Raises NotFound."""

    source_id: str
    host_key: str | None = None
    authorized_line: str | None = None
    networks: dict[str, str | None] = {}
    pool: str | None = None
    login: SealedSeed | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        source = transaction.resource(ImportSource, self.source_id)
        if self.login is not None:
            transaction.delete(SealedSeed, source.login)
            transaction.put(self.login)
            source = replace(source, login=self.login.id)
        transaction.put(
            replace(
                with_defaults(source, self.networks, self.pool),
                host_key=self.host_key or source.host_key,
                authorized_line=self.authorized_line or source.authorized_line,
            )
        )
        transaction.audit("import_source.change", source.id, self.by)
        transaction.event("import_source.changed", source.id, self.by, name=source.name)
        return source.id


class DeleteImportSource(Struct, frozen=True, kw_only=True, tag="delete_import_source"):
    """Returns its id. Raises NotFound, InUse."""

    source_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        source = transaction.resource(ImportSource, self.source_id)
        if names := [each.name for each in transaction.all_of(Import) if each.source == source.id]:
            raise InUse(
                f"import source {source.name!r} has {named('imports', names)}: remove them first "
                "(novacron import rm)"
            )
        if source.login:
            transaction.delete(SealedSeed, source.login)
        return delete_named(transaction, source, self.by)


def with_defaults(
    source: ImportSource, networks: dict[str, str | None], pool: str | None
) -> ImportSource:
    """Return a source that remembers these, too. Raises StateConflict for too many networks."""
    both = {**source.networks, **networks}
    merged = {there: here for there, here in both.items() if here is not None}
    if len(merged) > NETWORKS_MAX:
        raise StateConflict(f"a source can have at most {NETWORKS_MAX} network mappings")
    return replace(source, networks=merged, pool=pool or source.pool)
