"""Shares the fixtures of ``tests/contract/networks/test_overlay_nics.py``."""

from __future__ import annotations

import uuid

from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition, Hypervisor
from shared.model import NicSpec
from shared.parts.attachments import Port
from shared.parts.ovn import OvnPort
from tests.worlds.contract.hypervisor import definition

MTU = 1442


def ovn_port(number: int) -> OvnPort:
    return OvnPort(network="net-1", port=str(uuid.UUID(int=number)), mtu=MTU)


def guest(number: int, **place: object) -> DomainDefinition:
    """Return a domain with one guarded NIC; in an overlay network, unless it is given a place."""
    plain = definition(name=f"vm-abcdef{number:020}", nics=(NicSpec(network="app"),))
    port = Port(network="app", mac=f"52:54:00:00:00:{number:02x}", guarded=not place)
    return replace(plain, ports=(replace(port, **(place or {"ovn": ovn_port(number)})),))


async def start(driver: Hypervisor, wanted: DomainDefinition) -> None:
    """Start a guest and pause it, which spares the CPU its boot."""
    await driver.define(wanted)
    await driver.start(wanted.name, wanted.generation)
    await driver.pause(wanted.name, wanted.generation)
