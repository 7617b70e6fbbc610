"""Files are read from real backups, also while a part fails: no download is wrong, no helper stays.

A client that stops reading holds its download midway, since all buffers are smaller than the file.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import signal
from collections.abc import Iterator

import pytest

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem, CliError, Unreachable
from shared.parts.containers import HELPER_MEMORY_MIB
from tests.lab.api import LabApi
from tests.lab.faults.fault_injection import REPLICA
from tests.lab.link import wait_until
from tests.lab.observers import relays
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.files_cell import DIRECTORIES, TOP, FilesCell, files_cell
from tests.lab.state import agent_program, libvirtd_program
from tests.worlds.system.backup_faults import SETTLE_LIMIT_S, until_ended

pytestmark = pytest.mark.lab

LARGE_MIB = 64
NAMES = [*DIRECTORIES, "large", "lost+found"]
NODE = "n1"


class Story:
    def __init__(self, cell: FilesCell) -> None:
        self.cell = cell
        self.checksum = cell.add_disk_image("disk", LARGE_MIB)
        (self.backup,) = self.back_up("web")

    def back_up(self, name: str, count: int = 1, target: str = "main") -> list[str]:
        """Return backups of a VM that no longer exists, so that the node has only helpers."""
        self.cell.create_stopped(name, "disk")
        made = [self.cell.back_up(name, target).id for _ in range(count)]
        succeeded(self.cell.api.wait(self.cell.api.delete_vm(name, purge=True)))
        return made

    def assert_readable(self) -> None:
        assert self.cell.names(self.backup, TOP) == NAMES
        with self.cell.download(self.backup) as pieces:
            assert hashlib.sha256(b"".join(pieces)).hexdigest() == self.checksum

    @contextlib.contextmanager
    def midway(self) -> Iterator[Iterator[bytes]]:
        assert self.cell.names(self.backup, TOP) == NAMES
        with self.cell.download(self.backup) as pieces:
            next(pieces)
            yield pieces

    def leftovers(self) -> list[str]:
        cell = self.cell
        try:
            (node,), operations = cell.api.nodes(), cell.browsing()
        except CliError as error:
            return [str(error)]
        return [
            *(f"QEMU {pid}" for pid in cell.helper_pids()),
            *relays.leftovers(cell.lab.node(NODE)),
            *(f"{it.id} in {it.phase}: {it.waits}" for it in operations),
            *([f"{node.allocated}"] if node.allocated.memory_mib else []),
        ]

    def assert_nothing_stays(self) -> None:
        try:
            wait_until(lambda: not self.leftovers(), "the helper's end", limit_s=SETTLE_LIMIT_S)
        finally:
            print(self.leftovers())


@pytest.fixture(scope="module")
def built() -> Iterator[Story]:
    with files_cell() as cell:
        yield Story(cell)


@pytest.fixture
def story(built: Story) -> Iterator[Story]:
    yield built
    built.cell.end_helpers()
    built.assert_nothing_stays()


def test_a_file_is_downloaded_until_a_drain_ends_the_helper(story: Story) -> None:
    cell, path = story.cell, path_of("backups", story.backup)
    story.assert_readable()
    assert len(cell.helper_pids()) == 1
    assert relays.leftovers(cell.lab.node(NODE))
    assert cell.api.nodes()[0].allocated.memory_mib >= HELPER_MEMORY_MIB

    cell.api.client.post(path_of("tenants"), {"name": "other"})
    with contextlib.closing(LabApi.of(cell.lab.state(), "other")) as other:
        for route in ("files", "files/content"):
            with pytest.raises(ApiProblem) as hidden:
                other.client.get(f"{path}/{route}", (("path", f"{TOP}/a/0"),))
            assert (hidden.value.problem.status, hidden.value.problem.code) == (404, "not_found")
    with pytest.raises(ApiProblem, match=f"is reading {story.backup}"):
        cell.api.client.delete(path)

    succeeded(cell.api.wait(cell.api.drain(NODE)))
    assert not cell.helper_pids()
    story.assert_nothing_stays()
    cell.api.uncordon(NODE)


@pytest.mark.long
@pytest.mark.parametrize("victim", [agent_program(NODE), "v1"])
def test_a_death_fails_the_download_and_ends_the_helper(story: Story, victim: str) -> None:
    link = story.cell.lab.link
    with story.midway() as pieces:
        # QEMU would connect to a new vault, and go on.
        link.set_restart(victim, False)
        os.kill(link.pid_of(victim), signal.SIGKILL)
        try:
            with pytest.raises(Unreachable):
                list(pieces)
            wait_until(lambda: not story.cell.helper_pids(), "the helper's end")
        finally:
            link.set_restart(victim, True)
    story.assert_nothing_stays()
    story.assert_readable()


@pytest.mark.long
def test_a_helper_outlives_the_replica_of_a_download(story: Story) -> None:
    with story.midway() as pieces:
        (operation,), before = story.cell.browsing(), story.cell.helper_pids()
        os.kill(story.cell.lab.link.pid_of(REPLICA), signal.SIGKILL)
        with pytest.raises(Unreachable):
            list(pieces)
    wait_until(lambda: operation.id in str(story.leftovers()), "the API", limit_s=SETTLE_LIMIT_S)
    story.assert_readable()
    assert story.cell.helper_pids() == before


@pytest.mark.long
@pytest.mark.parametrize("then", ["cancelled", "agent killed"])
def test_a_download_outlives_libvirtd_and_its_helper_still_ends(story: Story, then: str) -> None:
    cell, link = story.cell, story.cell.lab.link
    assert cell.names(story.backup, TOP) == NAMES
    with cell.download(story.backup) as pieces:
        first, before = next(pieces), link.pid_of(libvirtd_program(NODE))
        os.kill(before, signal.SIGKILL)
        wait_until(lambda: link.program(libvirtd_program(NODE)).key.pid != before, "libvirtd")
        cell.lab.node(NODE).wait_for_libvirtd(link)
        assert hashlib.sha256(first + b"".join(pieces)).hexdigest() == story.checksum
    if then == "cancelled":
        cell.end_helpers()
    else:
        os.kill(link.pid_of(agent_program(NODE)), signal.SIGKILL)
    story.assert_nothing_stays()
    story.assert_readable()


@pytest.mark.long
def test_clients_that_disconnect_leave_the_helper_usable(story: Story) -> None:
    assert story.cell.names(story.backup, TOP) == NAMES
    before = story.cell.helper_pids()
    # More than the helper has ports.
    for _ in range(5):
        with story.midway():
            pass
    story.assert_readable()
    assert story.cell.helper_pids() == before


@pytest.mark.long
def test_a_third_backup_takes_the_place_of_an_idle_helper(story: Story) -> None:
    cell = story.cell
    second, third = story.back_up("other", 2)
    with story.midway():  # The oldest helper is busy.
        for backup in (second, third):
            assert cell.names(backup, TOP) == NAMES
        assert len(cell.helper_pids()) == 2
        wait_until(lambda: len(cell.browsing()) == 2, "the idle helper's operation to end")
        assert {operation.target for operation in cell.browsing()} == {story.backup, third}


@pytest.mark.long
def test_a_damaged_segment_fails_the_download(story: Story) -> None:
    cell, place = story.cell, story.cell.lab.vault.targets / "damaged"
    cell.make_target("damaged", place)
    (backup,) = story.back_up("unlucky", target="damaged")
    segment = max(place.glob("**/data/*/*"), key=lambda file: file.stat().st_size)
    with segment.open("r+b") as file:
        file.seek(segment.stat().st_size * 3 // 4)
        file.write(bytes(64))

    assert cell.names(backup, TOP) == NAMES
    (operation,) = cell.browsing()
    with cell.download(backup) as pieces, pytest.raises(Unreachable):
        list(pieces)
    error = until_ended(cell, operation).error
    assert error is not None
    assert "disk root is damaged at" in error.detail
    with pytest.raises(ApiProblem, match=r"damaged.*--allow-damaged"):
        cell.names(backup, TOP)
