"""Relays from QEMU's socket to a vault, in real processes, with real certificates."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator

import pytest

from shared.errors import StateConflict, Unavailable
from shared.transport.tls import ProcessRole
from tests.worlds.agent.relay_world import (
    NAME,
    SOURCE,
    FakeLibvirtd,
    RelayWorld,
    short_directory,
    until,
)
from tests.worlds.agent.vault_exports import TOKEN, FakeVault

DATA = os.urandom(1 << 20)


class World:
    """A node whose QEMU sends what a vault sends back."""

    def __init__(self, nodes: RelayWorld) -> None:
        self.nodes = nodes
        self.vault = FakeVault(nodes.certificates.issue("v1", role=ProcessRole.VAULT))
        self.received: list[bytes] = []
        self.qemu = FakeLibvirtd(nodes.root / "qemu.sock", self._serve)
        self.relays = nodes.relays(nodes.settings(SOURCE))

    def _serve(self, connection: socket.socket) -> None:
        connection.sendall(DATA)
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as file:
            self.received.append(file.read())


@pytest.fixture
async def world() -> AsyncIterator[World]:
    with short_directory() as root:
        nodes = RelayWorld(root)
        made = World(nodes)
        yield made
        made.qemu.close()
        made.vault.close()
        nodes.stop()


async def test_a_vault_reads_from_qemu_until_both_have_ended(world: World) -> None:
    await world.relays.send(NAME, world.vault.place, TOKEN, str(world.qemu.path))
    await until(lambda: bool(world.received))
    assert world.received == [DATA]
    await world.nodes.until_none_is_left()
    assert not await world.relays.is_open(NAME)


async def test_a_relay_is_closed_by_a_later_agent(world: World) -> None:
    world.qemu.handler = lambda connection: world.received.append(connection.recv(1))
    await world.relays.send(NAME, world.vault.place, TOKEN, str(world.qemu.path))
    with pytest.raises(StateConflict):
        await world.relays.send(NAME, world.vault.place, TOKEN, str(world.qemu.path))
    successor = world.nodes.relays(world.nodes.settings(SOURCE))
    assert await successor.is_open(NAME)
    await successor.close(NAME)
    assert not await successor.is_open(NAME)
    await until(lambda: world.received == [b""])


async def test_a_relay_without_one_of_its_ends_says_which(world: World) -> None:
    with pytest.raises(Unavailable, match="none: No such file"):
        await world.relays.send(NAME, world.vault.place, TOKEN, str(world.nodes.root / "none"))
    with pytest.raises(Unavailable):
        await world.relays.send(NAME, world.vault.place, "ef" * 32, str(world.qemu.path))
    assert world.qemu.connections == 0, "QEMU is asked only once the vault is there"
