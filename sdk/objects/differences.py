"""Compares declared fields with the fields of an existing object.

A field that is not declared is not compared. A declared list or map is compared as a whole.
"""

from __future__ import annotations

import enum
import ipaddress
import re
from collections.abc import Callable, Iterator
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct

from .containers import CONTAINER, ENV
from .inventory import Inventory
from .references import referred_kind
from .shapes import FieldPath, Fields, Shape, pointer_of
from .validation import parse_time

# The order of other lists has no meaning, and the API sorts some of them.
_ORDERED = frozenset({"order", "dns", "ldap", "disks", "nics", "cdroms"})
# Their order matters, and an empty list is not null, which means the image's own.
_COMMAND = ((*CONTAINER, "entrypoint"), (*CONTAINER, "args"))
_PRICES = re.compile(r"budget|.+_hour|(?!first).+_month")
_KEY_DATA = re.compile(r"AAAA[0-9A-Za-z+/]{20,}")
_HIDDEN = "…"
_EMPTY: tuple[object, ...] = (None, "", [], {})


class Effect(enum.Enum):
    """What it takes to remove a difference."""

    IN_PLACE = "in place"
    STOP = "stop"  # the VM has to be shut down
    SHRINK = "shrink"  # members of a VM group, backups, snapshots or copies are deleted
    REPLACE = "replace"  # the object has to be deleted and created again


class Difference(Struct, frozen=True):
    """A declared value that the object lacks. ``reason`` explains its effect, or warns."""

    path: FieldPath
    old: Any
    new: Any
    effect: Effect = Effect.IN_PLACE
    reason: str = ""

    @property
    def pointer(self) -> str:
        return pointer_of(self.path)


def differences(
    wanted: Fields, live: Fields, shape: Shape, inventory: Inventory, path: FieldPath = ()
) -> Iterator[Difference]:
    """Yield the declared fields that differ. Those that ``live`` lacks cannot be compared."""
    for name, new in wanted.items():
        if name not in live or new == (old := live[name]):
            continue
        inner, place = shape.fields[name], (*path, name)
        if inner.type == "object" and new is not None and old is not None:
            yield from differences(new, old, inner, inventory, place)
        elif not is_same(new, old, inner, inventory, place):
            yield Difference(place, old, new)


def is_same(new: Any, old: Any, shape: Shape, inventory: Inventory, path: FieldPath) -> bool:
    """Return whether two values mean the same; here an omitted field has its default."""
    if path in _COMMAND or path[:-1] == ENV:
        return bool(new == old)
    if shape.type == "object" and not shape.nullable:
        new, old = new or {}, old or {}
    if new == old or (new in _EMPTY and old in _EMPTY):
        return True
    if new is None or old is None:
        return False

    def same(key: str | int, inner: Shape | None, first: Any, second: Any) -> bool:
        return inner is not None and is_same(first, second, inner, inventory, (*path, key))

    if shape.type == "object":
        return all(
            same(name, inner, new.get(name, inner.default), old.get(name, inner.default))
            for name, inner in shape.fields.items()
        )
    if shape.type == "map":
        keys = new.keys() | old.keys()
        # An empty label is not a missing one.
        return all(
            (new.get(key) is None) == (old.get(key) is None)
            and same(key, shape.item, new.get(key), old.get(key))
            for key in keys
        )
    if shape.type == "array" and path[-1] in _ORDERED:
        pairs = enumerate(zip(new, old, strict=False))
        return len(new) == len(old) and all(same(at, shape.item, *pair) for at, pair in pairs)
    if shape.type == "array":
        return all(any(same(0, shape.item, one, other) for other in old) for one in new) and all(
            any(same(0, shape.item, one, other) for one in new) for other in old
        )
    return (
        isinstance(new, str) and isinstance(old, str) and _is_same_text(new, old, inventory, path)
    )


def _is_same_text(new: str, old: str, inventory: Inventory, path: FieldPath) -> bool:
    if kind := referred_kind(path):
        return inventory.name_of(kind, new) == inventory.name_of(kind, old)
    if old.endswith(_HIDDEN):
        return _is_same_url(new, old)
    if _PRICES.fullmatch(str(path[0])):
        normalize: Callable[[str], object] | None = Decimal
    else:
        normalize = _NORMAL_FORMS.get(next(p for p in reversed(path) if isinstance(p, str)))
    try:
        return normalize is not None and normalize(new) == normalize(old)
    except (ValueError, InvalidOperation):
        return False


def _is_same_url(new: str, shown: str) -> bool:
    """Compare the part of a URL that the API shows: it hides what may be a password."""
    try:
        parts = urlsplit(new)
    except ValueError:
        return False
    origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
    return shown in (f"{origin}/{_HIDDEN}", f"{origin}{parts.path}?{_HIDDEN}")


def _firewall_rule(text: str) -> tuple[object, ...]:
    service, _, peer = text.strip().lower().partition("@")
    protocol, _, ports = service.partition(":")
    first, _, last = (ports or "1-65535").partition("-")
    is_subnet = re.fullmatch(r"[0-9.]+|.*[:/].*", peer)
    return (
        protocol,
        int(first),
        int(last or first),
        ipaddress.ip_network(peer) if is_subnet else peer,
    )


def _public_key(text: str) -> str:
    """Return the key without its comment."""
    found = _KEY_DATA.search(text)
    return found[0] if found else text


def _url(text: str) -> str:
    return re.sub(r"//[^/]*:[^/]*@", "//", text).rstrip("/")


# The API stores these fields in a normal form; each function makes two spellings equal.
_NORMAL_FORMS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("address", "gateway", "first", "last", "dns"), ipaddress.ip_address),
    **dict.fromkeys(("subnet", "addresses"), partial(ipaddress.ip_network, strict=False)),
    **dict.fromkeys(("allow", "allow_out"), _firewall_rule),
    **dict.fromkeys(("public_key", "host_key"), _public_key),
    **dict.fromkeys(("url", "webhook", "directory"), _url),
    "mac": lambda text: re.sub("[.:-]", "", text).lower(),
    "ready": lambda text: re.sub(r"^(http:\d+)/$", r"\1", text),
    "sha256": str.lower,
    "until": parse_time,
}
