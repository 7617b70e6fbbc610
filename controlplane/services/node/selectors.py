"""Selects nodes by name and by label, and suggests the nearest value for one that matches none."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from difflib import get_close_matches

from controlplane.services.scope import shown
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError
from shared.model import Node


def selected_ids(
    state: ClusterState,
    nodes: Iterable[Node],
    references: Sequence[str],
    labels: Sequence[str],
    pointers: tuple[str, str] = ("/node", "/label"),
) -> tuple[set[str], list[FieldError]]:
    """Return the named nodes and those of ``nodes`` with all ``KEY=VALUE``, and every error."""
    of_node, of_label = pointers
    terms = {node.id: {f"{key}={value}" for key, value in node.labels.items()} for node in nodes}
    known = {term for node_terms in terms.values() for term in node_terms}
    ids = {node_id for node_id in terms if labels and terms[node_id] >= set(labels)}
    errors = [
        _unknown(of_label, "no node has the label", term, known)
        for term in labels
        if term not in known
    ]
    if labels and not ids and not errors:
        message = f"no node has all of the labels {', '.join(labels)}: see novacron node ls"
        errors.append(FieldError(of_label, "not_found", message))
    for reference in references:
        if stored := state.get_named(Node, reference, ""):
            ids.add(stored.record.id)
        else:
            names = (stored.record.name for stored in state.nodes.values())
            errors.append(_unknown(of_node, "there is no node", reference, names))
    return ids, errors


def _unknown(pointer: str, what: str, text: str, known: Iterable[str]) -> FieldError:
    nearest = get_close_matches(text, known, 1, cutoff=0.4)
    remedy = f"did you mean {nearest[0]}?" if nearest else "see novacron node ls"
    return FieldError(pointer, "not_found", f"{what} {shown(text)}: {remedy}")
