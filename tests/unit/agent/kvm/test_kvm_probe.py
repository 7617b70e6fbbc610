"""Tests the probe of KVM: its guest, what that guest's course means, and how long it holds."""

from __future__ import annotations

import asyncio
import random
import subprocess
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from agent.config import HypervisorConfig
from agent.kvm import state as kvm_state
from agent.kvm.device import diagnose_missing_kvm
from agent.kvm.probe_guest import DISK_BYTES, LISTING, SECTOR_BYTES, Stage, disk_image, stage_of
from agent.kvm.state import known_finding, probe_file, read_finding, store_and_reprobe
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.own_guests import OwnGuests
from agent.libvirt.probe import ProbeRun, judge
from agent.libvirt.settings import LibvirtSettings
from shared.errors import HypervisorUnavailable
from shared.parts.virtualization import EMULATION, KVM, REMEDIES, KvmCause, KvmFinding
from shared.runtime.clock import SystemClock

WORKS = KvmFinding(virtualization=KVM, cause=KvmCause.WORKS, detail="seen")
HANGS = KvmFinding(cause=KvmCause.HANGS, detail="hung")


def test_the_sector_is_what_its_assembly_says(tmp_path: Path) -> None:
    source = tmp_path / "guest.s"
    lines = [line.partition("|")[2] for line in LISTING.splitlines()]
    source.write_text("\n".join(lines) + "\n", encoding="ascii")
    obj, binary = tmp_path / "guest.o", tmp_path / "guest.bin"

    subprocess.run(["as", "--64", "-o", obj, source], check=True)
    link = ["ld", "-m", "elf_x86_64", "-e", "0", "-Ttext", "0x7c00", "--oformat", "binary"]
    subprocess.run([*link, "-o", binary, obj], check=True)

    code, image = binary.read_bytes(), disk_image()
    assert image[: len(code)] == code
    assert image[SECTOR_BYTES - 2 : SECTOR_BYTES] == b"\x55\xaa"
    assert len(image) == DISK_BYTES


def test_the_last_stage_counts() -> None:
    assert stage_of(b"") is Stage.BIOS
    assert stage_of(b"12") is Stage.LONG_MODE
    assert stage_of(b"1234") is Stage.DONE


@pytest.mark.parametrize(
    ("course", "cause", "says"),
    [
        (ProbeRun(Stage.DONE, 0.3, 0.2), KvmCause.WORKS, "finished after 0.3 s"),
        (ProbeRun(Stage.BIOS, 6.0, 5.0), KvmCause.HANGS, "its BIOS did not finish"),
        (
            ProbeRun(Stage.LONG_MODE, 6.0, 5.0),
            KvmCause.HANGS,
            "not run its code at native speed",
        ),
        (ProbeRun(Stage.COUNTED, 10.0, 0.3), KvmCause.HANGS, "no timer woke it"),
        (ProbeRun(Stage.REAL_MODE, 0.4, 0.3, ended=True), KvmCause.HANGS, "stopped"),
    ],
)
def test_kvm_works_only_if_the_guest_gets_through(
    course: ProbeRun, cause: KvmCause, says: str
) -> None:
    found = judge(course)

    assert (found.virtualization == KVM) is (cause is KvmCause.WORKS)
    assert found.cause is cause
    assert says in found.detail


@pytest.mark.parametrize(
    ("device", "flags", "cause"),
    [
        (True, "vmx", KvmCause.NOT_OFFERED),
        (False, "fpu svm hypervisor", KvmCause.NOT_LOADED),
        (False, "fpu hypervisor", KvmCause.NOT_NESTED),
        (False, "fpu", KvmCause.NO_EXTENSIONS),
    ],
)
def test_each_reason_for_no_kvm_has_advice_of_its_own(
    device: bool, flags: str, cause: KvmCause, tmp_path: Path
) -> None:
    cpu_file = tmp_path / "cpuinfo"
    cpu_file.write_text(f"processor\t: 0\nflags\t\t: {flags}\n", encoding="ascii")

    found = diagnose_missing_kvm(tmp_path if device else tmp_path / "kvm", cpu_file)

    assert (found.virtualization, found.cause) == (EMULATION, cause)
    assert ("firmware" in REMEDIES[cause]) is (
        cause in (KvmCause.NO_EXTENSIONS, KvmCause.NOT_LOADED)
    )


def test_every_cause_that_emulates_has_advice() -> None:
    assert set(KvmCause) - set(REMEDIES) == {KvmCause.WORKS}


class Node:
    """A driver whose probe fails until a moment has passed."""

    def __init__(self, *found: KvmFinding | Exception) -> None:
        self.found = list(found)

    async def kvm(self) -> KvmFinding:
        return await self.probe_again()

    async def probe_again(self) -> KvmFinding:
        found = self.found.pop(0)
        if isinstance(found, Exception):
            raise found
        return found


async def test_a_busy_moment_does_not_stick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kvm_state, "PROBE_AGAIN_S", 0.001)
    path = probe_file(tmp_path)
    node = Node(HANGS, HypervisorUnavailable("away"), HANGS, WORKS)

    await asyncio.wait_for(store_and_reprobe(node, tmp_path, "boot-1", asyncio.Event()), 10)

    assert read_finding(path, "boot-1") == WORKS
    assert read_finding(path, "boot-2") is None


async def test_requested_probe_runs_at_once(tmp_path: Path) -> None:
    asked = asyncio.Event()
    asked.set()

    await asyncio.wait_for(store_and_reprobe(Node(HANGS, WORKS), tmp_path, "boot-1", asked), 10)


def test_configured_virtualization_wins_over_the_probe(tmp_path: Path) -> None:
    path = probe_file(tmp_path)
    auto = HypervisorConfig()
    decided = known_finding(replace(auto, virtualization="kvm"), path, "boot-1")
    assert decided is not None
    assert decided.virtualization == KVM
    older = known_finding(replace(auto, probe_kvm=False), path, "boot-1")
    assert older is not None
    assert older.virtualization == EMULATION

    result = kvm_state.ProbeResult(boot_id="boot-1", virtualization=KVM, kvm=decided)
    path.write_bytes(msgspec.json.encode(result))
    assert known_finding(auto, path, "boot-1") is None


def test_negative_result_of_an_older_agent_is_probed_again(tmp_path: Path) -> None:
    path = probe_file(tmp_path)
    path.write_text('{"boot_id": "boot-1", "virtualization": "qemu"}', encoding="ascii")
    assert read_finding(path, "boot-1") is None

    path.write_text('{"boot_id": "boot-1", "virtualization": "kvm"}', encoding="ascii")
    found = read_finding(path, "boot-1")
    assert found is not None
    assert found.virtualization == KVM


async def test_a_caller_that_gives_up_leaves_its_probe_to_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An agent greets a replica for a limited time, and a probe can take longer."""
    begun, done = [], asyncio.Event()

    async def probe(guests: OwnGuests) -> KvmFinding:
        begun.append(guests)
        await done.wait()
        return WORKS

    monkeypatch.setattr(OwnGuests, "_probe_kvm", probe)
    driver = LibvirtDriver(LibvirtSettings(), SystemClock(), random.Random(1))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await driver.kvm()
    done.set()

    assert await driver.kvm() == WORKS
    assert await driver.kvm() == WORKS
    assert len(begun) == 1
