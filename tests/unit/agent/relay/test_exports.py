"""Relays from QEMU to a vault's export, in real processes, with real certificates."""

from __future__ import annotations

import asyncio
import contextlib
import stat
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.relay.exports import ExportRelays
from shared.errors import Unavailable
from shared.messages.vault import VaultPlace
from shared.transport.tls import ProcessRole
from tests.worlds.agent.relay_world import (
    SOURCE,
    RelayWorld,
    exchange,
    short_directory,
    the_rest,
    until,
)
from tests.worlds.agent.vault_exports import LATER, TOKEN, FakeVault

NAME = "0123456789abcdef"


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
    await until(lambda: "was lost" in exports.fault(NAME))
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
