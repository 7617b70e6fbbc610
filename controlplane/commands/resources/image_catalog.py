"""Changes the image catalog: its custom entries and its mirror. Imported images do not change."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from shared.errors import Conflict, NotFound, Unavailable
from shared.parts.cluster.image_catalog import CatalogEntry, CatalogMirror

# The result of a change, under which a repeated request finds the catalog.
CATALOG = "catalog"
# They are part of the cluster's record, which they enlarge by 30 KB with usual URLs.
ENTRIES_MAX = 100


class ChangeCatalog(Struct, frozen=True, kw_only=True, tag="change_image_catalog"):
    """Adds or replaces an entry, removes one, or sets the mirror. Returns CATALOG.

    Raises NotFound, Conflict when there are too many entries, UpgradeUnfinished.
    """

    add: CatalogEntry | None = None
    remove: str | None = None
    mirror: CatalogMirror | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = transaction.cluster()
        if cluster is None:
            raise Unavailable("the cluster's record does not exist yet: try again in a few seconds")
        require_level(transaction, TOPOLOGY_LEVEL, "the image catalog")
        before = cluster.image_catalog
        entries = {entry.name: entry for entry in before.entries}
        if self.add is not None:
            entries[self.add.name] = self.add
        if self.remove is not None and entries.pop(self.remove, None) is None:
            raise NotFound(
                f"the catalog has no custom entry {self.remove!r}, and built-in entries cannot be "
                "removed: see novacron image catalog"
            )
        if len(entries) > ENTRIES_MAX:
            raise Conflict(
                f"the catalog has {ENTRIES_MAX} custom entries, the maximum: remove some first"
            )
        after = replace(
            before, mirror=self.mirror or before.mirror, entries=tuple(entries.values())
        )
        if after != before:
            transaction.put(replace(cluster, image_catalog=after))
            transaction.audit("cluster.change_settings", cluster.id, self.by)
            changed = {
                "image_catalog.mirror": after.mirror.url,
                "image_catalog.entries": list(entries),
            }
            transaction.event(
                "cluster.settings_changed",
                cluster.id,
                self.by,
                cpu_model=cluster.cpu.model,
                changed=changed,
            )
        return CATALOG
