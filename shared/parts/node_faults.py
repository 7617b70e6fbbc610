"""Defines what keeps a connected node from running guests, as its agent reports it."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class NodeFaultKind(OpenEnum):
    """LIBVIRT_SILENT: libvirt does not respond; guests keep running, but their state is unknown.
    STARTS_NO_GUESTS: libvirt responds, but refuses to start even the agent's test guest.
    """

    LIBVIRT_SILENT = "libvirt_silent"
    STARTS_NO_GUESTS = "starts_no_guests"
    UNKNOWN = "unknown"


class ReportedFault(Struct, frozen=True, kw_only=True, gc=False):
    """A fault in an agent's message; ``why`` is a sentence for people, without the node's name."""

    kind: NodeFaultKind
    why: str


class NodeFault(Struct, frozen=True, kw_only=True, gc=False):
    """A fault in a node's record; ``since`` is the leader's time of the first report."""

    kind: NodeFaultKind
    why: str
    since: datetime
