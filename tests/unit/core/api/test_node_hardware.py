"""Tests when hardware faults begin and end, from a node's files to the API."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.commands.node.hardware import AcceptFault
from controlplane.commands.node.nodes import RemoveNode, ReportInventory
from controlplane.commands.transaction import Author
from controlplane.services.checks.hardware import check_hardware
from shared.errors import NodeUnreachable, StateConflict, UpgradeUnfinished
from shared.records.cluster import Cluster
from shared.records.node_hardware import NodeHardware
from shared.runtime.codec import pack
from tests.worlds.agent.hardware_files import HardwareFiles, nvme, sata
from tests.worlds.api.world import World, inventory

ADA = Author("ada")


class Site(HardwareFiles):
    """A node's files, and the cluster that it reports to."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.world, self.is_connected = World(), True
        self.world.context = replace(self.world.context, ask=self._answer)
        self.node_id = self.world.join("n1")

    async def _answer(self, *_: object) -> bytes:
        if not self.is_connected:
            raise NodeUnreachable("not connected")
        return pack(self.read())

    def report(self, *disks) -> list[tuple[str, str, int, int]]:
        """Report, with these disks if there are any, and return the recorded signs."""
        if disks:
            self.disks(*disks)
        self.world.apply(
            ReportInventory(
                node_id=self.node_id,
                inventory=inventory(),
                foreign_domains=(),
                hardware=self.read(),
            )
        )
        record = self.world.state.find(NodeHardware, self.node_id)
        return [
            (part.id, sign.counter, sign.before, sign.now)
            for part in (record.parts if record else ())
            for sign in part.signs
        ]

    def accept(self, part: str) -> None:
        self.world.apply(AcceptFault(node_id=self.node_id, part=part, by=ADA))

    def failing(self) -> tuple[str, ...]:
        return self.world.state.nodes[self.node_id].record.failing_parts

    def findings(self) -> list[str]:
        return [issue.code for issue in check_hardware(self.world.state)]

    def revision(self) -> int:
        return self.world.state.get(NodeHardware, self.node_id).revision

    async def view(self) -> dict:
        async with self.world.client() as client:
            return (await client.get("/api/v1/nodes/n1/hardware")).raise_for_status().json()


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_sectors_warn_when_they_grow_and_after_acceptance_only_again(site: Site) -> None:
    assert site.report(sata("A", pending=624, reallocated=8)) == []
    assert site.report(sata("A", pending=624, reallocated=9)) == [
        ("A", "reallocated_sectors", 8, 9)
    ]
    assert (site.failing(), site.findings()) == ((), ["hardware_worn"])
    assert ("A", "pending_sectors", 624, 630) in site.report(sata("A", pending=630, reallocated=9))
    assert (site.failing(), site.findings()) == (("A",), ["hardware_failing"])

    site.accept("sda")

    assert site.report(sata("A", pending=630, reallocated=9)) == []
    assert (site.failing(), site.findings()) == ((), [])
    assert site.report(sata("A", pending=631, reallocated=9)) == [
        ("A", "pending_sectors", 630, 631)
    ]


def test_first_reading_raises_only_the_disks_own_verdict_and_wear(site: Site) -> None:
    signs = site.report(
        sata("A", passed=False, offline=7), nvme("B", 2, 50, 89), nvme("C", used=90)
    )
    assert signs == [("A", "smart_failures", 0, 1), ("C", "wear_percent", 0, 90)]


def test_disks_that_swap_their_device_names_raise_nothing(site: Site) -> None:
    site.report(sata("A"), sata("B", pending=9))
    assert site.report(sata("B", pending=9), sata("A")) == []


def test_hourly_readings_of_the_same_counters_write_nothing(site: Site) -> None:
    site.memory(corrected=3)
    site.disks(sata("A"), age_s=7200)
    site.report()
    written = site.revision()
    site.memory(corrected=40)
    site.report(sata("A"))
    site.report(("asleep", sata("A")))
    assert site.revision() == written


async def test_fault_outlasts_whatever_is_not_a_repair(site: Site) -> None:
    site.report(sata("A"), sata("B"))
    fault = site.report(sata("A", pending=8), sata("B"))
    assert site.report(sata("A"), sata("B")) == fault
    assert site.report(("timeout", None), sata("B")) == fault
    site.smart_file.write_text("{")
    assert site.report() == fault
    assert site.findings() == ["hardware_unknown", "hardware_failing"]
    assert [part["health"] for part in (await site.view())["parts"]] == ["failing", "unknown"]
    # The disk drops off the bus; the healthy one is swapped; a small one is plugged in.
    assert site.report(sata("C")) == fault
    assert site.report(sata("C"), sata("USB", size=10**11)) == fault
    assert "no longer present" in [part["note"] for part in (await site.view())["parts"]]

    assert site.report(sata("C"), sata("USB", size=10**11), sata("D", pending=20)) == []
    assert site.failing() == ()


def test_reboot_neither_raises_nor_clears_memory_errors(site: Site) -> None:
    site.memory(corrected=60)
    assert site.report() == []
    site.memory(uncorrectable=2)
    fault = site.report()
    assert fault == [("mc0", "uncorrectable_errors", 0, 2)]
    site.boot_id = "boot-2"
    site.memory()
    assert site.report() == fault
    site.memory(uncorrectable=1)
    site.report()
    site.accept("mc0")
    assert site.report() == []

    site.boot_id = "boot-3"  # the same count in another boot is another error
    assert site.report() == [("mc0", "uncorrectable_errors", 0, 1)]


def test_storm_of_corrected_errors_is_recorded_when_it_doubles(site: Site) -> None:
    revisions = set()
    for count in range(100, 1000, 30):
        site.memory(corrected=count)
        site.report()
        revisions.add(site.revision())
    assert (len(revisions), site.findings()) == (4, ["hardware_worn"])
    site.accept("mc0")
    assert site.report() == []


def test_rebuilt_array_ends_its_fault(site: Site) -> None:
    site.write("proc/mdstat", "md0 : active raid1 sda1[0]\n   9 blocks [2/1] [U_]\n")
    assert site.report() == [("md0", "missing_members", 0, 1)]
    site.write("proc/mdstat", "md0 : active raid1 sda1[0] sdb1[2]\n   9 blocks [2/2] [UU]\n")
    assert site.report() == []


def test_missing_file_is_a_finding_only_where_disks_were_known(site: Site) -> None:
    site.write("proc/uptime", "7200.5 1.0\n")
    site.report()
    assert site.world.state.count(NodeHardware) == 0
    site.report(sata("A"))
    site.smart_file.unlink()
    site.report()
    assert site.findings() == ["hardware_unknown"]


async def test_unreachable_node_shows_recorded_values_as_unknown(site: Site) -> None:
    site.report(sata("A", reallocated=3, pending=2, offline=2))
    (disk,) = (await site.view())["parts"]
    assert (disk["health"], disk["verdict"], disk["bad_sectors"]) == ("ok", "passed", 5)
    site.is_connected = False
    (disk,) = (await site.view())["parts"]
    assert (disk["health"], disk["verdict"], disk["bad_sectors"]) == ("unknown", "unknown", 5)


def test_accepting_a_part_without_a_fault_names_those_with_one(site: Site) -> None:
    site.report(sata("A"), sata("B", passed=False))
    with pytest.raises(StateConflict, match="name one of B"):
        site.accept("A")


def test_nothing_is_recorded_before_the_upgrade_is_finalized(site: Site) -> None:
    (stored,) = site.world.state.all_of(Cluster)
    site.world.state.put(replace(stored.record, schema_level=5), stored.revision)
    assert (site.report(sata("A", passed=False)), site.failing()) == ([], ())
    with pytest.raises(UpgradeUnfinished):
        site.accept("A")


def test_record_is_deleted_with_its_node(site: Site) -> None:
    site.report(sata("A"))
    site.world.apply(RemoveNode(node_id=site.node_id, by=ADA))
    assert site.world.state.count(NodeHardware) == 0
