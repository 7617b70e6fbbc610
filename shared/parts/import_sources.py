"""Defines where a VM is in an import source, and which of its disks are copied."""

from __future__ import annotations

from msgspec import Struct

from shared.parts.cloud_instance import Account

# The type of a host key that is the SHA-256 of a TLS certificate.
CERTIFICATE_KEY = "x509-sha256"


class SourcePlace(Struct, frozen=True, kw_only=True):
    """``source`` is its id. ``host_key`` is as in known_hosts: its type, a space, and base64.

    vSphere has a ``password``; ``login`` is an id that changes whenever that is set. A source at
    ``cloud://NAME`` has no host key, but that ``cloud``'s account.
    """

    source: str
    url: str
    host_key: str
    password: str = ""
    login: str = ""
    cloud: Account | None = None

    def __repr__(self) -> str:
        return f"SourcePlace(source={self.source!r}, url={self.url!r}, …)"


class DiskToCopy(Struct, frozen=True, kw_only=True, gc=False):
    """``name`` is that of the disk here, ``ref`` that in the definition at the source.

    The copy has ``size_bytes``: zeros follow the end of a smaller disk, and a larger one fails.
    """

    name: str
    ref: str
    size_bytes: int
