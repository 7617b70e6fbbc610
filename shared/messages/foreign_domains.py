"""Describes a node's domains that have no record, so that they can be adopted."""

from __future__ import annotations

from msgspec import Struct

from shared.model import ObservedPower, VmSpec
from shared.parts.attachments import DiskFiles


class ForeignNic(Struct, frozen=True, kw_only=True):
    """``network`` is the one that the node's configuration assigns to the bridge, if any.

    ``address`` is the one that NovaCron's anti-spoofing filter allows; empty without that filter.
    The filter also allows the ``virtual_ips``.
    """

    mac: str
    bridge: str
    network: str = ""
    address: str = ""
    virtual_ips: tuple[str, ...] = ()


class ForeignDomain(Struct, frozen=True, kw_only=True):
    """A domain in the terms of a VM's record, as far as possible.

    ``spec`` has its disks that lie in the node's pools, and ``files`` their volumes; its NICs on
    bridges are ``nics``. ``ties`` say what a record cannot express, or what else would keep the VM
    on its node; ``settings`` are those of them that are no data of it. ``notes`` say where ``spec``
    has more than the domain has at present. ``refused`` says why it cannot be adopted at all;
    ``spec`` is None then. A domain with our metadata whose record is lost has ``vm_id`` and
    ``generation``.
    """

    name: str
    uuid: str
    title: str = ""
    power: ObservedPower
    spec: VmSpec | None
    files: tuple[DiskFiles, ...] = ()
    nics: tuple[ForeignNic, ...] = ()
    autostart: bool = False
    ties: tuple[str, ...] = ()
    settings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    refused: str = ""
    vm_id: str = ""
    generation: int = 0


class ForeignDomains(Struct, frozen=True):
    """Every domain of a node that is not managed, or may not be; sorted by name."""

    domains: tuple[ForeignDomain, ...]
