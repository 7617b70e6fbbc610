"""Defines the entries of the image catalog, and what administrators add to it."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from shared.text.names import Name, OneLine

# Every user can read the catalog, so its URLs must not hold secrets.
_URL = Meta(
    pattern=r"^https?://[A-Za-z0-9._:\[\]-]+(/[\x21\x22\x24-\x3e\x40-\x7e]*)?$",
    description="an http or https URL without a user name, password or query",
)
CatalogUrl = Annotated[str, _URL, Meta(max_length=512)]
# With a publisher's host and path appended, it must still be a valid CatalogUrl.
MirrorUrl = Annotated[str, _URL, Meta(max_length=256)]
LoginName = Annotated[
    str,
    Meta(max_length=32, pattern=r"^([A-Za-z_][A-Za-z0-9_.-]*)?$", description="a user name"),
]
CpuLevel = Annotated[
    str, Meta(pattern=r"^(x86-64-v[234])?$", description="x86-64-v2, x86-64-v3 or x86-64-v4")
]


class CatalogEntry(Struct, frozen=True, kw_only=True, gc=False):
    """An image that can be imported by name. ``url`` always leads to its latest build.

    ``login`` is the user who gets a VM's SSH keys, and ``cpu_level`` the lowest CPU level that the
    image boots on. ``internal``: the servers of both URLs may use http and private addresses.
    """

    name: Name
    description: OneLine = ""
    url: CatalogUrl
    checksum_url: CatalogUrl
    login: LoginName = ""
    cpu_level: CpuLevel = ""
    internal: bool = False


class CatalogMirror(Struct, frozen=True, kw_only=True, gc=False):
    """A server with the files of the built-in entries at ``url``/HOST/PATH; null for none.

    ``internal``: it may use http and a private address.
    """

    url: MirrorUrl | None = None
    internal: bool = False


class CatalogSettings(Struct, frozen=True, kw_only=True, gc=False):
    """The cluster's mirror and custom entries; one of those hides a built-in entry of its name."""

    mirror: CatalogMirror = CatalogMirror()
    entries: tuple[CatalogEntry, ...] = ()
