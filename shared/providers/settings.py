"""Defines which hosts of cloud providers a replica or a vault may call."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

ProviderAddress = Annotated[
    str,
    Meta(
        pattern=r"^(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?)(:[0-9]{1,5})?$",
        description="a name or an address, with the port unless that is 443, such as "
        "ec2.eu-central-1.amazonaws.com or cloud.example.net:8774",
    ),
]


class CloudSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``hosts``: the hosts of cloud providers that may be called.

    ``ca``: a file with additional CAs for these hosts. ``allow_http``: also allow http URLs, which
    send credentials and cloud-init data unencrypted.
    """

    hosts: tuple[ProviderAddress, ...] = ()
    ca: Path | None = None
    allow_http: bool = False
