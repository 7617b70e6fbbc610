"""Defines what a query of the index asks for."""

from __future__ import annotations

import enum

from msgspec import Struct


class Kind(enum.StrEnum):
    VM = "vm"
    NODE = "node"
    ALERT = "alert"


class Filter(Struct, frozen=True, kw_only=True):
    """A row must have the ``name``, a name with the text ``search``, and all ``tags``."""

    kind: Kind
    name: str | None = None
    search: str | None = None
    tags: tuple[str, ...] = ()


class Range(Struct, frozen=True, gc=False):
    """The rows of one cell with ids above ``after``: those of some tenants, or with None all."""

    cell: str
    tenants: tuple[str, ...] | None
    after: str = ""


def field_tag(field: str, value: object) -> str:
    """Return the text in ``tags`` of a row with this value; no label's key has a colon."""
    return f"\n:{field}={value}\n"


def label_tag(term: str) -> str:
    """Return the text in ``tags`` of a row with the label ``key=value``.

    A term that is no label matches nothing: it must not filter by node without the permission.
    """
    return "\n\n" if term.startswith(":") or "\n" in term else f"\n{term}\n"
