"""Tests when an agent loads a snapshot's memory, pauses a guest for it, and keeps its file."""

from __future__ import annotations

import asyncio
from functools import partial
from unittest.mock import AsyncMock

import pytest
from lxml import etree

from agent.fence import VmFacts
from agent.hypervisor.memory import MemoryProgress
from agent.hypervisor.port import DomainInfo
from agent.libvirt.xml.saved_domain import xml_for_load
from agent.storage.memory_snapshots import MemorySnapshots, must_pause
from agent.vm.memory_loads import is_memory_unused
from shared.errors import GenerationMismatch, HypervisorError, HypervisorUnavailable
from shared.model import ObservedPower
from shared.parts.attachments import PendingResume, PoolFile, SnapshotMemory
from shared.text.units import MIB
from tests.worlds.core.world import desired

RESUME = PendingResume(snapshot="snapshot-1", change=7, generation=3)
FILE = PoolFile(pool="default", name="vm-1+1.memory")
MEMORY = SnapshotMemory(
    file=FILE, node="", change=1, generation=1, size_mib=512, cpu="", hardware={}
)
facts = partial(VmFacts, vm_id="vm-1")


@pytest.mark.parametrize(
    ("resume", "fenced", "defined", "loads"),
    [
        pytest.param(RESUME, facts(), 2, True, id="first start"),
        pytest.param(RESUME, facts(), None, True, id="on a new node"),
        pytest.param(RESUME, facts(resumed_revert=5), 2, True, id="after another revert"),
        pytest.param(RESUME, facts(loading_generation=3), 3, True, id="load has failed"),
        pytest.param(None, facts(), 2, False, id="not ordered"),
        pytest.param(RESUME, facts(resumed_revert=7), 2, False, id="earlier permit has used it"),
        pytest.param(
            RESUME, facts(loading_generation=3, resumed_revert=7), 3, False, id="guest has run"
        ),
        pytest.param(RESUME, facts(), 3, False, id="fence lost"),
        pytest.param(RESUME, facts(loading_generation=2), 3, False, id="fence is older"),
        pytest.param(RESUME, facts(), 4, False, id="records are older"),
    ],
)
def test_memory_is_loaded_only_without_doubt(
    resume: PendingResume | None, fenced: VmFacts, defined: int | None, loads: bool
) -> None:
    stopped = DomainInfo(
        name="vm-1", uuid="", vm_id="vm-1", generation=defined or 0, power=ObservedPower.STOPPED
    )
    wanted = desired(generation=3, resume=resume)
    assert is_memory_unused(wanted, fenced, stopped if defined else None) is loads


@pytest.mark.parametrize(
    ("elapsed_s", "written_mib", "pauses"), [(59, 1023, False), (60, 1, True), (1, 1024, True)]
)
def test_guest_is_paused_after_a_minute_or_twice_its_memory(
    elapsed_s: float, written_mib: int, pauses: bool
) -> None:
    progress = MemoryProgress(elapsed_s=elapsed_s, written_bytes=written_mib * MIB)
    assert must_pause(progress, MEMORY) is pauses


async def test_partial_file_stays_while_it_explains_a_pause() -> None:
    hypervisor = AsyncMock()
    hypervisor.domain.return_value = DomainInfo(
        name="vm-1", uuid="", vm_id="vm-1", generation=1, power=ObservedPower.PAUSED, migrated=True
    )
    hypervisor.memory.spare_bytes.return_value = 0
    with pytest.raises(HypervisorUnavailable):
        await MemorySnapshots(hypervisor).begin(desired(), MEMORY, {}, {})
    hypervisor.delete_volume.assert_not_called()


@pytest.mark.virtual_clock
@pytest.mark.parametrize("error", [HypervisorError("stopped"), GenerationMismatch("restarted")])
async def test_guest_may_stop_or_restart_before_a_forgotten_job_is_aborted(error) -> None:
    hypervisor = AsyncMock()
    hypervisor.domain.return_value = None
    hypervisor.pools.space.reserve_bytes = lambda _pool: 0
    hypervisor.memory.spare_bytes.return_value = 1024 * MIB
    hypervisor.memory.snapshot.side_effect = partial(write_for, 60)
    hypervisor.memory.abort.side_effect = error
    snapshots, earlier = MemorySnapshots(hypervisor), asyncio.all_tasks()
    await snapshots.begin(desired(), MEMORY, {}, {})
    snapshots.forget(desired().vm_id)
    await asyncio.gather(*(asyncio.all_tasks() - earlier))
    hypervisor.memory.abort.assert_awaited()


async def write_for(seconds: float, *_: object) -> None:
    await asyncio.sleep(seconds)


def domain_xml(uuid: str, *disks: tuple[str, str, str]) -> str:
    devices = "".join(
        f"<disk type='file'><source file='{file}'/><target dev='{target}'/>"
        f"<serial>{serial}</serial></disk>"
        for serial, target, file in disks
    )
    return f"<domain><uuid>{uuid}</uuid><metadata/><os/><devices>{devices}</devices></domain>"


def test_saved_devices_get_the_files_of_the_definition() -> None:
    saved = domain_xml("a", ("root", "vda", "old"), ("data", "vdc", "old-data"))
    defined = domain_xml("a", ("root", "vda", "new"), ("data", "vdb", "new-data"))
    loaded = etree.fromstring(xml_for_load(saved, defined))
    assert loaded.xpath("//source/@file") == ["new", "new-data"]
    assert loaded.xpath("//target/@dev") == ["vda", "vdc"]
    with pytest.raises(HypervisorError, match="other disk devices"):
        xml_for_load(saved, domain_xml("a", ("root", "vda", "new")))
    with pytest.raises(HypervisorError, match="another VM"):
        xml_for_load(saved, defined.replace(">a<", ">b<"))
