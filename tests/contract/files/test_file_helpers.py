"""The contract of the helpers that read files from backups: on libvirt, and simulated."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.simulated.file_helpers import SAMPLES
from shared.backup_files import frames
from shared.text.units import MIB
from tests.contract.disks.simulated_offer import SimulatedWorld
from tests.contract.files.helper_client import Client, Node, answer_of, ext4, real_node
from tests.contract.files.sample_disks import partition
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

FILES = {name: content for name, content in SAMPLES["2"].items() if isinstance(content, bytes)}
LOG = "var/log/syslog"


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root, disk_leases=False) as process:
        yield process


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    if request.param == "simulated":
        world = SimulatedWorld()
        await world.connect()
        running = world.state.file_helpers
        yield Node(world.driver.file_helpers(), [world.source], world.cut, lambda: len(running))
        return
    partition(disk := tmp_path / "disk", "gpt", [1, 64])
    # The log is larger than all buffers.
    ext4(disk, "64M", FILES | {LOG: FILES[LOG] * 100}, "-E", f"offset={2 * MIB}")
    async with real_node(request.getfixturevalue("libvirtd"), [disk]) as real:
        yield real


async def check_listings(client: Client) -> None:
    assert (await client.list("")).file_systems["0/2"]["kind"] == "ext4"
    for after, names in (("", ["caf\xe9.txt"]), ("caf\xe9.txt", ["notes.txt"]), ("notes.txt", [])):
        page = await client.list("0/2/home/alice", after, limit=1)
        assert (page.names, page.end) == (names, {})
    for path, found in (("0/9", 1), ("0/2/no", 2), ("0/2/etc/no/no", 3), ("0/2/etc/fstab/no", 3)):
        end = (await client.list(path)).end
        assert (end["code"], end["found"]) == (frames.NOT_FOUND, found)


async def check_cancellation(client: Client) -> None:
    await client.send(f"0/2/{LOG}", port=1)
    first_piece = await client.ports[1].read()
    assert (await client.list("0/2/etc")).end == {}, "a stalled download blocks no other port"
    await client.ports[1].write(frames.CANCEL)
    cancelled = await answer_of(client.ports[1], first_piece)
    assert cancelled.end["code"] == frames.UNREADABLE
    assert len(cancelled.contents.get("", b"")) < len(FILES[LOG]) * 50
    # One that comes after its answer's end does not affect the next request.
    await client.ports[1].write(frames.CANCEL)


async def test_a_helper_serves_its_ports_reports_a_lost_export_and_ends(node):
    async with node.helper() as client:
        assert node.count_helpers() == 1
        await check_listings(client)
        await check_cancellation(client)
        for port in range(frames.PORTS):
            assert (await client.get("0/2/etc/fstab", port)).content() == FILES["etc/fstab"]
        tree = await client.get("0/2/home")
        assert [it["depth"] for it in tree.entries] == [0, 1, 2, 2]
        assert tree.content("notes.txt") == FILES["home/alice/notes.txt"]

        node.cut()
        for path in (LOG, "missing"):
            assert (await client.get(f"0/2/{path}")).end["code"] == frames.IO_ERROR
    assert node.count_helpers() == 0
