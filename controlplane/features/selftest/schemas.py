"""Defines the requests and answers of self-tests."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from shared.journals.selftests import CheckKind, CheckState, SelftestNode
from shared.model import OperationState, Problem
from shared.text.names import Name, Reference

# They run one after the other, so this many take about an hour; and the journal is one record.
CASES_MAX = 100


class NewSelftest(Struct, frozen=True, kw_only=True):
    """``nodes`` and ``pools`` limit the test; by default it covers every pool of every node.

    ``target`` stores the backups; by default the first usable backup target by name.
    """

    nodes: Annotated[tuple[Reference, ...], Meta(max_length=CASES_MAX)] = ()
    pools: Annotated[tuple[Name, ...], Meta(max_length=CASES_MAX)] = ()
    target: Reference | None = None


class CheckView(Struct, frozen=True, kw_only=True):
    """``destination`` names the pool, node or backup target that the check uses, and ``operation``
    is the id of the operation that it has started. ``detail`` says why it failed or was skipped,
    or what a passed one has left unchecked. A failed check has a ``code`` and a ``remedy``.
    """

    kind: CheckKind
    destination: str
    state: CheckState
    operation: str
    duration_s: float | None
    code: str
    detail: str
    remedy: str


class CaseView(Struct, frozen=True, kw_only=True):
    """The checks of one pool on one node, in their order."""

    node: str
    pool: str
    checks: tuple[CheckView, ...]


class SelftestPlanView(Struct, frozen=True, kw_only=True):
    """The checks that a self-test would run (``pending``) or skip."""

    cases: tuple[CaseView, ...]


class SelftestView(Struct, frozen=True, kw_only=True):
    """The report of a self-test; ``id`` is that of its operation. It holds no secret.

    The first pending check is in progress. ``version`` is the release of the responding replica.
    ``notes`` say what the cleanup has not deleted.
    """

    id: str
    state: OperationState
    error: Problem | None
    by: str
    created_at: datetime
    updated_at: datetime
    trace: str
    version: str
    notes: tuple[str, ...]
    nodes: tuple[SelftestNode, ...]
    cases: tuple[CaseView, ...]


class SelftestList(Struct, frozen=True, kw_only=True):
    items: tuple[SelftestView, ...]
    next_cursor: str | None
    revision: str
