"""Relays from QEMU to a vault's export, in real processes, with real certificates."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import stat
import threading
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.relay.exports import ExportRelays
from shared.errors import Unavailable
from shared.messages.vault import VaultPlace
from shared.relay import link as relay_link
from shared.relay.credentials import TOKEN_BYTES, TlsFiles
from shared.relay.pump import Pump
from shared.transport.tls import ProcessRole
from tests.worlds.agent.relay_world import (
    SOURCE,
    WAIT_LIMIT_S,
    RelayWorld,
    echo,
    exchange,
    short_directory,
    the_rest,
    until,
)

NAME = "0123456789abcdef"
TOKEN, LATER = "ab" * TOKEN_BYTES, "cd" * TOKEN_BYTES


class FakeVault:
    """Takes connections with a known token, as often as they come, and sends all data back."""

    def __init__(self, tls: TlsFiles) -> None:
        self.tls = tls
        self.tokens = {TOKEN}
        self.open: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.place = VaultPlace(name="v1", address=f"127.0.0.1:{self._listener.getsockname()[1]}")
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def cut(self) -> None:
        """Break all connections, as the end of the process does."""
        for each in self.open:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self.open.clear()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join(WAIT_LIMIT_S)
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        end_s = time.monotonic() + WAIT_LIMIT_S
        with contextlib.suppress(OSError), relay_link.answer(connection, self.tls, end_s) as link:
            if relay_link.read_token(link, end_s).hex() not in self.tokens:
                return
            self.open.append(link)
            link.sendall(relay_link.ACCEPTED)
            ours, theirs = socket.socketpair()
            with ours, theirs:
                threading.Thread(target=_echo, args=(theirs.dup(),), daemon=True).start()
                Pump(ours, link, 1.0).run()


def _echo(connection: socket.socket) -> None:
    with connection, contextlib.suppress(OSError):
        echo(connection)


@pytest.fixture
async def world() -> AsyncIterator[RelayWorld]:
    with short_directory() as root:
        made = RelayWorld(root)
        yield made
        made.stop()


@pytest.fixture
def vault(world: RelayWorld) -> Iterator[FakeVault]:
    made = FakeVault(world.certificates.issue("v1", role=ProcessRole.VAULT))
    yield made
    made.close()


def exports_of(world: RelayWorld, **limits: float) -> ExportRelays:
    return world.relays(world.settings(SOURCE, **limits)).exports


@pytest.fixture
def exports(world: RelayWorld) -> ExportRelays:
    return exports_of(world)


def mode(path: str) -> int:
    return stat.S_IMODE(Path(path).stat().st_mode)


@contextlib.asynccontextmanager
async def connected(path: str) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        yield reader, writer
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def test_qemu_connects_as_often_as_it_likes(
    world: RelayWorld, vault: FakeVault, exports: ExportRelays
) -> None:
    path = await exports.open(NAME, vault.place, TOKEN)
    assert mode(path) == 0o666, "its directory is the guard"
    async with connected(path) as one, connected(path) as other:
        assert await exchange(*one, b"one") == b"one"
        assert await exchange(*other, b"other" * 10_000) == b"other" * 10_000
    async with connected(path) as again:
        assert await exchange(*again, b"again") == b"again"
    assert exports.fault(NAME) == ""

    await exports.close(NAME)
    await world.until_none_is_left()
    assert not exports.is_open(NAME)
    assert [*Path(path).parent.iterdir()] == []
    assert [*(world.root / SOURCE).iterdir()] == []


async def test_a_later_agent_finds_the_relay_and_brings_a_new_token(
    world: RelayWorld, vault: FakeVault, exports: ExportRelays
) -> None:
    path = await exports.open(NAME, vault.place, TOKEN)
    vault.tokens = {LATER}
    async with connected(path) as (reader, _):
        assert await the_rest(reader) == b""
    assert "closed the connection" in exports.fault(NAME)

    later = exports_of(world)
    assert later.is_open(NAME)
    assert await later.open(NAME, vault.place, LATER) == path
    assert len(world.processes()) == 1
    async with connected(path) as again:
        assert await exchange(*again, b"again") == b"again"


async def test_a_guest_does_not_notice_that_the_vault_comes_late(
    world: RelayWorld, vault: FakeVault, exports: ExportRelays
) -> None:
    vault.tokens = set()
    path = await exports.open(NAME, vault.place, TOKEN, waits=True)
    async with connected(path) as opened:
        await asyncio.sleep(0.2)
        vault.tokens = {TOKEN}
        assert await exchange(*opened, b"at last") == b"at last"


async def test_a_cut_is_told_and_the_next_connection_works(
    vault: FakeVault, exports: ExportRelays
) -> None:
    path = await exports.open(NAME, vault.place, TOKEN)
    async with connected(path) as (reader, writer):
        assert await exchange(reader, writer, b"x") == b"x"
        vault.cut()
        assert await the_rest(reader) == b""
    await until(lambda: "broke" in exports.fault(NAME))
    async with connected(path) as again:
        assert await exchange(*again, b"again") == b"again"


async def test_only_the_vault_that_was_named_is_trusted(
    world: RelayWorld, vault: FakeVault, exports: ExportRelays
) -> None:
    vault.tls = world.certificates.issue("n2")
    path = await exports.open(NAME, vault.place, TOKEN)
    async with connected(path) as (reader, _):
        assert await the_rest(reader) == b""
    assert "expected novacron://" in exports.fault(NAME)


async def test_an_unused_relay_ends_and_can_be_opened_again(
    world: RelayWorld, vault: FakeVault
) -> None:
    exports = exports_of(world, export_idle_limit_s=0.2)
    path = await exports.open(NAME, vault.place, TOKEN)
    async with connected(path) as opened:
        assert await exchange(*opened, b"x") == b"x"
        await asyncio.sleep(0.5)
        assert await exchange(*opened, b"still") == b"still"
    await world.until_none_is_left()
    assert not exports.is_open(NAME)
    assert [*(world.root / SOURCE).iterdir()] == []
    assert await exports.open(NAME, vault.place, TOKEN) == path
    async with connected(path) as opened:
        assert await exchange(*opened, b"again") == b"again"


async def test_a_node_without_the_directory_says_how_to_make_it(
    world: RelayWorld, exports: ExportRelays
) -> None:
    (world.root / "qemu").rmdir()
    with pytest.raises(Unavailable, match="systemd-tmpfiles --create"):
        await exports.open(NAME, VaultPlace(name="v1", address="127.0.0.1:1"), TOKEN)
