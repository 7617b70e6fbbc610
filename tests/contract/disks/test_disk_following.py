"""A VM that was started from its backup on a real libvirt: its disk follows while the guest runs.

Whatever breaks on the way, the guest goes on in the file that has its latest data.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.restores import short_name
from agent.libvirt.disks import disk_copies
from agent.storage import disk_following
from agent.vm import io_pauses
from shared.errors import HypervisorUnavailable
from shared.messages.protocol import Intent
from shared.messages.vault import VaultPlace
from shared.model import BootSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from tests.contract.agent_on_libvirt import ROOT, SPEC, VM, LibvirtNode, agent_on
from tests.contract.disks.disk_files import shows_the_same
from tests.contract.disks.exported_disk import BOOTS, Exported, fill
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.hypervisor import until

pytestmark = pytest.mark.libvirt

OLD = PoolFile(pool="default", name=ROOT)
NEW = PoolFile(pool="default", name=ROOT.replace(".qcow2", "+1.qcow2"))
LAZY = DiskState(lazy=("root",))
FOLLOWS = DiskState(
    change=1,
    files=(DiskFiles(disk="root", files=(NEW.name,)),),
    discarded=(OLD,),
    lazy=("root",),
)
STARTS: dict[str, Any] = {"disks": LAZY, "has_run": True}
CHANGE: dict[str, Any] = {"disks": FOLLOWS, "disks_change": True, "has_run": True}
# A guest that finds nothing to boot writes nothing either.
IDLE = {"spec": replace(SPEC, boot=BootSpec())}
_WAIT_LIMIT_S = 90
_BLOCK_BYTES = 1 << 20


class OneExport:
    """Implements ``VaultExports`` with one socket that a test opens itself."""

    def __init__(self, exported: Exported) -> None:
        self._socket = exported.source.socket

    def is_open(self, name: str) -> bool:
        assert name == short_name(OLD)
        return Path(self._socket).exists()

    async def open(self, name: str, vault: VaultPlace, token: str, *, waits: bool = False) -> str:
        return self._socket

    async def close(self, name: str) -> None:
        """Leave it to the test."""

    def fault(self, name: str) -> str:
        return ""


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
def exported(libvirtd: LibvirtProcess) -> Iterator[Exported]:
    made = Exported(libvirtd.root)
    made.start()
    yield made
    made.stop()


@pytest.fixture
async def it(libvirtd: LibvirtProcess, exported: Exported) -> AsyncIterator[LibvirtNode]:
    """Return a node with a volume that reads from the vault."""
    async with agent_on(libvirtd, OneExport(exported)) as node:
        await node.driver.restores.create_overlay(exported.source, OLD, 1)
        yield node


def write(it: LibvirtNode, number: int) -> None:
    """Write a block through the guest's own device, as the guest does."""
    device = "/machine/peripheral/virtio-disk0/virtio-backend"
    command = f'qemu-io -d {device} "write -P {number} {number}M 1M"'
    # QEMU reports errors only.
    assert it.process.virsh("qemu-monitor-command", VM, "--hmp", command).strip() == ""


def expected(exported: Exported, *written: int, boots: int = BOOTS) -> Path:
    """Return a file with what the guest has to find on its disk."""
    path = exported.raw.with_suffix(".expected")
    fill(path)
    with path.open("r+b") as file:
        file.write(f"{boots:<15}\n".encode())
        for number in written:
            file.seek(number * _BLOCK_BYTES)
            file.write(bytes([number]) * _BLOCK_BYTES)
    return path


async def until_printed(it: LibvirtNode, text: str) -> None:
    async def is_printed() -> bool:
        return text.encode() in await it.driver.console_log(VM, 0, 65536)

    await until(is_printed, text)


def live_file(it: LibvirtNode) -> str:
    """Return the file to which the running guest writes."""
    return it.process.virsh("domblklist", VM).split()[-1].rpartition("/")[2]


@pytest.mark.parametrize("qemu_loses_writes", [False, True])
async def test_a_guest_starts_from_its_backup_and_becomes_independent_of_it(
    it: LibvirtNode,
    exported: Exported,
    qemu_loses_writes: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(disk_copies, "loses_writes", lambda version: qemu_loses_writes)
    monkeypatch.setattr(io_pauses, "RETRY_PERIOD_S", 1.0)
    monkeypatch.setattr(disk_following, "COPY_PERIOD_S", 1.0)
    it.want(**STARTS)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    exported.stop()  # before its kernel looks at the disk
    await it.until(lambda report: report.power is ObservedPower.PAUSED)
    exported.start()
    await until_printed(it, f"disk boots {BOOTS + 1}")

    write(it, 20)
    exported.stop(leaves_relay=True)
    it.want(**CHANGE)
    refused = await it.until(lambda report: report.fault is not None)
    assert refused.power is ObservedPower.RUNNING
    exported.start()
    for number in range(21, 30):
        write(it, number)
        await asyncio.sleep(0.1)
    report = await it.until(lambda report: report.disk_change == 1)
    assert (report.power, report.disk_fault) == (ObservedPower.RUNNING, None)
    assert live_file(it) == NEW.name
    assert await it.driver.volumes("default") == (NEW.name,)

    exported.stop()
    write(it, 30)
    it.want(**CHANGE, intent=Intent.STOP)
    await it.until(lambda report: report.power is ObservedPower.STOPPED)
    wanted = expected(exported, *range(20, 31), boots=BOOTS + 1)
    assert shows_the_same(it.process.pool_dir / NEW.name, wanted, other_format="raw")


async def test_an_agent_that_dies_as_a_copy_begins_leaves_no_guest_paused(
    it: LibvirtNode, exported: Exported, monkeypatch: pytest.MonkeyPatch
) -> None:
    it.want(**STARTS, **IDLE)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    begin, begun = it.driver.disks.begin_copy, asyncio.Event()

    async def begin_and_hang(*arguments: Any) -> None:
        await begin(*arguments)
        it.process.virsh("suspend", VM)
        begun.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(it.driver.disks, "begin_copy", begin_and_hang)
    it.want(**CHANGE, **IDLE)
    async with asyncio.timeout(_WAIT_LIMIT_S):
        await begun.wait()
    await it.stop_agent()

    await it.start_agent()
    await it.driver.wait_connected()
    end, ended = it.driver.disks.end_copy, []

    async def end_and_note(*arguments: Any) -> None:
        ended.append(it.process.virsh("domstate", VM).strip())
        await end(*arguments)

    monkeypatch.setattr(it.driver.disks, "end_copy", end_and_note)
    it.want(**CHANGE, **IDLE)
    await it.until(lambda report: report.disk_change == 1 and report.power is ObservedPower.RUNNING)
    assert ended[0] == "paused", "it may lack what the guest writes next"


@pytest.mark.parametrize("power_is_lost", [False, True])
async def test_an_agent_that_dies_in_the_switch_loses_nothing(
    it: LibvirtNode, exported: Exported, power_is_lost: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest is paused then, and no entry says that it writes to the new file."""
    it.want(**STARTS, **IDLE)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    write(it, 20)
    switch, switched = it.driver.disks.switch_to_copy, asyncio.Event()

    async def switch_and_hang(*arguments: Any) -> None:
        await switch(*arguments)
        switched.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(it.driver.disks, "switch_to_copy", switch_and_hang)
    it.want(**CHANGE, **IDLE)
    async with asyncio.timeout(_WAIT_LIMIT_S):
        await switched.wait()
    await it.stop_agent()
    assert it.fence.facts(VM).complete_files == ()
    assert it.process.virsh("domstate", VM).strip() == "paused"
    if power_is_lost:
        it.process.virsh("destroy", VM)

    await it.start_agent()
    await it.driver.wait_connected()
    generation = 2 if power_is_lost else 1
    it.want(**CHANGE, **IDLE, generation=generation)
    await it.until(lambda report: report.disk_change == 1 and report.power is ObservedPower.RUNNING)
    assert it.fence.facts(VM).complete_files == (NEW.name,)
    assert live_file(it) == NEW.name
    write(it, 21)
    it.want(**CHANGE, **IDLE, generation=generation, intent=Intent.STOP)
    await it.until(lambda report: report.power is ObservedPower.STOPPED)
    path = it.process.pool_dir / NEW.name
    assert shows_the_same(path, expected(exported, 20, 21), other_format="raw")


@pytest.mark.parametrize("has_switched", [False, True])
async def test_a_libvirtd_that_dies_in_the_switch_loses_nothing(
    it: LibvirtNode, exported: Exported, has_switched: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    it.want(**STARTS, **IDLE)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    write(it, 20)
    switch, deaths = it.driver.disks.switch_to_copy, [1]

    async def switch_without_answer(*arguments: Any) -> None:
        if has_switched or not deaths:
            await switch(*arguments)
        if deaths:
            deaths.pop()
            it.process.kill()
            it.process.start()
            raise HypervisorUnavailable("libvirtd died during the call")

    monkeypatch.setattr(it.driver.disks, "switch_to_copy", switch_without_answer)
    it.want(**CHANGE, **IDLE)
    await it.until(lambda report: report.disk_change == 1 and report.power is ObservedPower.RUNNING)
    assert live_file(it) == NEW.name
    write(it, 21)
    it.want(**CHANGE, **IDLE, intent=Intent.STOP)
    await it.until(lambda report: report.power is ObservedPower.STOPPED)
    path = it.process.pool_dir / NEW.name
    assert shows_the_same(path, expected(exported, 20, 21), other_format="raw")


async def test_the_disk_of_a_vm_that_stops_meanwhile_is_copied_at_rest(
    it: LibvirtNode, exported: Exported
) -> None:
    it.want(**STARTS, **IDLE)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    write(it, 20)
    it.process.virsh("destroy", VM)
    exported.stop()
    it.want(**CHANGE, **IDLE, generation=2)
    await asyncio.sleep(0.5)
    assert it.process.virsh("domstate", VM).strip() == "shut off", "it would lack data"
    exported.start()
    it.want(**CHANGE, **IDLE, generation=2)
    await it.until(lambda report: report.power is ObservedPower.RUNNING)
    exported.stop()
    assert live_file(it) == NEW.name
    it.want(**CHANGE, **IDLE, generation=2, intent=Intent.STOP)
    await it.until(lambda report: report.power is ObservedPower.STOPPED)
    path = it.process.pool_dir / NEW.name
    assert shows_the_same(path, expected(exported, 20), other_format="raw")
