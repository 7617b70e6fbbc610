"""Defines the ports of OVN's south database in a replica's configuration."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

TcpPort = Annotated[int, Meta(ge=1, le=65535)]


class OvnSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The leader opens these TCP ports while a network uses OVN, at the address of
    ``agents.listen``.

    ``nodes_port``: nodes read OVN's southbound database there. ``copy_port``: the other replicas
    copy it from there.
    """

    nodes_port: TcpPort = 6642
    copy_port: TcpPort = 6651

    def __post_init__(self) -> None:
        if self.nodes_port == self.copy_port:
            raise ValueError("nodes_port and copy_port are the same: give each a port of its own")
