"""Defines lists and what all objects have, as the commands read them."""

from __future__ import annotations

import msgspec
from msgspec import Struct


class Listing(Struct, frozen=True):
    """A whole list, as ``-o json`` prints it."""

    items: tuple[msgspec.Raw, ...]
    revision: str


class Reference(Struct, frozen=True):
    """The ID and name that every object has."""

    id: str
    name: str = ""


class Owned(Struct, frozen=True):
    """The id of the tenant that an object belongs to, if it belongs to one."""

    tenant: str | None = None
