"""Tests the agent's store of record copies."""

from __future__ import annotations

import asyncio
from pathlib import Path

from agent import record_copies
from agent.record_copies import CopyFiles, NodeCopies
from shared.messages.queries import Query, QueryKind
from shared.messages.record_copies import SealedCopy
from shared.runtime.codec import pack
from shared.runtime.executor import inline

ONE, TWO = (f"vm-{digit * 26}" for digit in "12")


def sealed(vm_id: str, stamp: bytes = b"first") -> SealedCopy:
    return SealedCopy(vm_id=vm_id, stamp=stamp, key_id="key", data=b"encrypted")


def modes(directory: Path) -> dict[str, int]:
    return {path.name: path.stat().st_mode & 0o777 for path in directory.rglob("*")}


async def ask(copies: NodeCopies, vm_id: str) -> bytes:
    return await copies.answer(
        Query(id="q", kind=QueryKind.RECORD_COPY, vm_id=vm_id, domain_name="")
    )


async def write(copies: NodeCopies, *changes: SealedCopy) -> None:
    copies.take(changes)
    writing = asyncio.create_task(copies.run())
    for _ in range(10):
        await asyncio.sleep(0)
    writing.cancel()


async def test_newest_copies_survive_a_restart_of_the_agent(tmp_path: Path) -> None:
    files = CopyFiles(tmp_path / "records")
    await write(NodeCopies(files, inline), sealed(ONE), sealed(TWO), sealed("../outside"))
    await write(NodeCopies(files, inline), sealed(ONE, b"second"), SealedCopy(vm_id=TWO))

    restarted = NodeCopies(files, inline)

    assert restarted.stamps == {ONE: b"second"}
    assert (await ask(restarted, ONE), await ask(restarted, TWO)) == (
        pack(sealed(ONE, b"second")),
        b"",
    )
    assert modes(tmp_path) == {"records": 0o700, ONE: 0o600}


async def test_damaged_or_vanished_copy_does_not_hide_the_others(tmp_path: Path) -> None:
    await write(NodeCopies(CopyFiles(tmp_path), inline), sealed(ONE), sealed(TWO))
    (tmp_path / ONE).write_bytes(b"\xc1")
    copies = NodeCopies(CopyFiles(tmp_path), inline)
    assert list(copies.stamps) == [TWO]

    (tmp_path / TWO).unlink()

    assert await ask(copies, TWO) == b""


async def test_copy_is_served_from_memory_until_it_can_be_written(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(record_copies, "RETRY_S", 0.0)
    directory = tmp_path / "state" / "records"
    copies = NodeCopies(CopyFiles(directory), inline)
    await write(copies, sealed(ONE))
    assert await ask(copies, ONE) == pack(sealed(ONE))

    directory.parent.mkdir()
    await write(copies)

    assert (directory / ONE).read_bytes() == pack(sealed(ONE))
