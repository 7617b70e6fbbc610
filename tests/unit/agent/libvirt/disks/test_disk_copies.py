"""Tests how the copy of a running guest's disk begins, with a domain that notes what is asked."""

from __future__ import annotations

import json
from typing import Any, cast

import libvirt
import pytest
from msgspec.structs import replace

from agent.hypervisor.disks import CopyNeedsStop
from agent.libvirt.disks import active_merges, disk_copies
from agent.libvirt.storage import checkpoints
from agent.libvirt.xml.disk_source import DiskSource
from controlplane.services.checks.nodes import check_nodes
from controlplane.services.schemas.finding_views import FindingCode
from shared.derived.qemu_bugs import loses_writes
from shared.errors import HypervisorError
from shared.text.units import GIB
from tests.worlds.core.move_world import MoveWorld

XML = """
<domain><devices><disk type='file' device='disk'><driver name='qemu' type='qcow2'/>
<source file='/pool/vm-1-root.qcow2'/><target dev='vda'/><alias name='virtio-disk0'/></disk>
</devices></domain>
"""
STOPS = ["suspend", "copy", "resume"]


@pytest.mark.parametrize(
    ("version", "loses"),
    [
        *(("7.2.22", False), ("8.1.5", False), ("8.2.0", True), ("8.2", True), ("9.2.4", True)),
        *(("10.0.8", True), ("10.0.9", False), ("10.0.11", False), ("10.0", True)),
        *(("10.1.0", True), ("10.1.4", True), ("10.1.5", False), ("10.2.1", True)),
        *(("10.2.2", False), ("11.0.0", False), ("12.1.3", False)),
        *(("10.0.8+ds-0+deb13u1", True), ("", False), ("unknown", False), ("9", False)),
    ],
)
def test_qemu_releases_that_lose_writes_are_recognized(version: str, loses: bool) -> None:
    assert loses_writes(version) is loses


@pytest.mark.parametrize("shared", [False, True])
def test_doctor_names_the_nodes_whose_qemu_loses_writes(shared: bool) -> None:
    world = MoveWorld()
    node = world.state.nodes[world.node_id].record
    assert node.inventory is not None
    versions = replace(node.inventory.versions, qemu="10.0.8")
    pools = tuple(replace(pool, shared=shared) for pool in node.inventory.pools)
    inventory = replace(node.inventory, versions=versions, pools=pools)
    world.state.put(replace(node, inventory=inventory), world.state.revision + 1)
    found = check_nodes(world.state, ())
    (issue,) = (each for each in found if each.code is FindingCode.QEMU_LOSES_WRITES)
    assert issue.id == node.id
    assert ("migrates" in str(issue)) is not shared


class Domain:
    """``jobs`` are libvirt's answers about the copy, of which the last one stays."""

    def __init__(self, version: str, jobs: list[dict[str, int]], lowest: dict[str, Any]) -> None:
        self.asked: list[str] = []
        self.state_now = libvirt.VIR_DOMAIN_RUNNING
        self.refusal: Exception | None = None
        self.refuses_abort = False
        major, minor, micro = map(int, version.split("."))
        top = {"format": "qcow2", "virtual-size": 2 * GIB, "backing-image": lowest}
        device = {"qdev": "/machine/peripheral/virtio-disk0/x", "inserted": {"image": top}}
        self._answers = {
            "query-version": {"qemu": {"major": major, "minor": minor, "micro": micro}},
            "query-block": [device],
        }
        self._jobs = jobs

    def state(self) -> list[int]:
        return [self.state_now, 1]

    def XMLDesc(self, flags: int = 0) -> str:
        return XML

    def command(self, text: str, flags: int) -> str:
        return json.dumps({"return": self._answers[json.loads(text)["execute"]]})

    def suspend(self) -> None:
        self.asked.append("suspend")

    def resume(self) -> None:
        self.asked.append("resume")

    def blockCopy(self, target: str, xml: str, params: None, flags: int) -> None:
        self.asked.append("copy")
        if self.refusal is not None:
            raise self.refusal

    def blockCommit(self, *_: object) -> None:
        self.asked.append("merge")

    def blockJobInfo(self, target: str, flags: int) -> dict[str, int]:
        if not self._jobs:
            raise libvirt.libvirtError("QEMU does not answer")
        return self._jobs.pop(0) if len(self._jobs) > 1 else self._jobs[0]

    def blockJobAbort(self, target: str, flags: int) -> None:
        assert flags == libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC
        if self.refuses_abort:
            raise libvirt.libvirtError("QEMU does not answer")
        self.asked.append("abort")


BEGINS = {"cur": 0, "end": 1}
KNOWN = {"cur": 0, "end": GIB}
# Nothing is allocated.
READY = {"cur": 1, "end": 1}
VAULT = {"format": "raw", "virtual-size": 2 * GIB}
SMALLER = {"format": "raw", "virtual-size": GIB}
IMAGE = {"format": "qcow2", "virtual-size": 2 * GIB}


@pytest.fixture(autouse=True)
def monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    def ask(domain: Domain, text: str, flags: int) -> str:
        return domain.command(text, flags)

    monkeypatch.setattr(disk_copies.libvirt_qemu, "qemuMonitorCommand", ask)
    monkeypatch.setattr(checkpoints, "xml_of", lambda domain, flags=0: domain.XMLDesc(flags))
    monkeypatch.setattr(disk_copies, "BEGIN_LIMIT_S", 0.1)


def begin(domain: Domain) -> list[str]:
    disk_copies.begin(cast(Any, domain), "vda", DiskSource("/pool/vm-1-root+1.qcow2"))
    return domain.asked


def test_a_guest_stands_still_until_its_qemu_knows_what_to_copy() -> None:
    for job in (KNOWN, READY, {}):
        domain = Domain("10.0.8", [BEGINS, BEGINS, job], IMAGE)
        assert begin(domain) == STOPS
        assert domain._jobs == [job], "it was waited for"


def test_no_other_guest_stands_still() -> None:
    assert begin(Domain("7.2.22", [BEGINS], IMAGE)) == ["copy"]
    assert begin(Domain("10.0.9", [BEGINS], IMAGE)) == ["copy"]
    paused = Domain("10.0.8", [BEGINS], IMAGE)
    paused.state_now = libvirt.VIR_DOMAIN_PAUSED
    assert begin(paused) == ["copy"], "and a paused one stays so"


def test_a_guest_goes_on_if_its_copy_is_refused() -> None:
    domain = Domain("10.0.8", [BEGINS], IMAGE)
    domain.refusal = libvirt.libvirtError("no")
    with pytest.raises(libvirt.libvirtError):
        begin(domain)
    assert domain.asked == STOPS


def test_a_copy_of_which_nothing_is_known_is_given_up_before_the_guest_goes_on() -> None:
    domain = Domain("10.0.8", [], VAULT)
    with pytest.raises(libvirt.libvirtError):
        begin(domain)
    assert domain.asked == ["suspend", "copy", "abort", "resume"]
    domain = Domain("10.0.8", [], VAULT)
    domain.refuses_abort = True
    with pytest.raises(libvirt.libvirtError):
        begin(domain)
    assert domain.asked == ["suspend", "copy"], "whoever resumes it ends the copy before"


@pytest.mark.parametrize("lowest", [IMAGE, SMALLER])
def test_a_guest_does_not_stand_still_for_long(lowest: dict[str, Any]) -> None:
    domain = Domain("10.0.8", [BEGINS], lowest)
    with pytest.raises(CopyNeedsStop):
        begin(domain)
    assert domain.asked == ["suspend", "copy", "abort", "resume"], "the copy would lack data"


def test_guest_is_resumed_without_a_known_length_if_the_whole_disk_is_copied() -> None:
    assert begin(Domain("10.0.8", [BEGINS], VAULT)) == STOPS


def test_a_guest_stands_still_as_well_until_its_qemu_knows_what_to_merge() -> None:
    def merge(domain: Domain) -> list[str]:
        active_merges.merge_down(cast(Any, domain), "vda", "/pool/vm-1-root.qcow2", begins=True)
        return domain.asked

    assert merge(Domain("10.0.8", [{}, BEGINS, KNOWN], IMAGE)) == ["suspend", "merge", "resume"]
    assert merge(Domain("10.0.9", [{}], IMAGE)) == ["merge"]
    domain = Domain("10.0.8", [{}, BEGINS], VAULT)
    with pytest.raises(HypervisorError, match="Update QEMU"):
        merge(domain)
    assert domain.asked == ["suspend", "merge", "abort", "resume"]
