"""Decides whether a copy between two nodes of this cluster uses the migration network. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, KnowsCluster, has_level
from shared.messages.protocol import FilesOffer
from shared.messages.queries import MigrationPath
from shared.model import Node
from shared.parts.inventory import MigrationFacts


def migration_path(
    records: KnowsCluster, caller: Node | None, callee: Node | None
) -> MigrationPath | None:
    """Return the path by which one node connects to another; None for the ordinary address.

    A leader of the previous release would continue a copy on the ordinary network.
    """
    local, remote = _facts(caller), _facts(callee)
    if local is None or remote is None or not has_level(records, REVIEW_LEVEL):
        return None
    return MigrationPath(
        local=local.network_address,
        remote=remote.network_address,
        relay=remote.network_relay,
        ordinary_relay=remote.relay,
    )


def with_path(offer: FilesOffer, path: MigrationPath | None) -> FilesOffer:
    """Return an offer as its receiver gets it."""
    return offer if path is None else replace(offer, relay=path.relay, path=path)


def ordinary_network_notes(
    records: KnowsCluster, source: Node, destination: Node
) -> tuple[str, ...]:
    """Return a plan's note if a node has a migration address that a copy does not use."""
    lacking = [_facts(node) is None for node in (source, destination)]
    if all(lacking) or source.id == destination.id or migration_path(records, source, destination):
        return ()
    why = "the upgrade is not finalized"
    if any(lacking):
        why = f"the {'source' if lacking[0] else 'destination'} node has no migration address"
    return (f"the copy uses the nodes' ordinary addresses, not the migration network: {why}",)


def _facts(node: Node | None) -> MigrationFacts | None:
    facts = None if node is None or node.inventory is None else node.inventory.migration
    return facts if facts is not None and facts.network_address else None
