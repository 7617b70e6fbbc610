"""All nodes lose their power, and all that they have not flushed, as an operation succeeds.

The VM must then run again, with every block that its guest was told is written.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator

import pytest

from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.text.units import MIB
from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.guests.obeying_guest import FIRST_MIB, USED_MIB, obeying_vm
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]

PLAN = LabPlan(nodes=2, vault=True, guest_agent=True, volatile_disks=True)
# The commands before the guest's last writes, and those just before the power loss.
CHANGES = {
    "snapshot": ((), ("vm snapshot take db a",)),
    "merge": (("vm snapshot take db a", "vm snapshot take db b"), ("vm snapshot rm db b --yes",)),
    "growth": ((), ("vm grow-disk db root 2GiB",)),
    "migration": (("vm snapshot take db a",), ("vm migrate db",)),
    "move": (
        ("vm move-disk db root --pool shared", "vm snapshot take db a"),
        ("vm move-disk db root --pool default",),
    ),
}


class Story:
    """The VM `db`, whose guest writes numbered blocks."""

    def __init__(self, cluster: CliCluster, keeps_journals: bool) -> None:
        self.cluster, self._keeps_journals = cluster, keeps_journals

    def create(self) -> None:
        self.run(f"vm create db --disk root=1@default {GUEST_OPTIONS}")
        self.blocks = NumberedBlocks(self.cluster.lab, self.cluster.api.vm("db").id)

    def write(self) -> None:
        self.blocks.start(self.cluster.booted("db"))

    def rest(self) -> int:
        """Write some blocks, and return the last one's number."""
        self.write()
        self.blocks.stop(self.cluster.guest("db"))
        return self.blocks.written()

    def run(self, *commands: str) -> None:
        for command in commands:
            self.cluster.novacron(command)

    def lose_power(self) -> None:
        lab = self.cluster.lab
        for node in lab.nodes:
            node.crash(lab.link, keeps_journals=self._keeps_journals)
        boots = {lab.plug_in(node.name) for node in lab.nodes}
        wait_for(lambda: {node.boot_id for node in self.cluster.api.nodes()} == boots, "the nodes")
        lab.wait_for_nodes()

    def last_block(self, vm: str = "db") -> int:
        return NumberedBlocks.count(self.cluster.booted(vm))


@pytest.fixture(scope="module")
def cluster() -> Iterator[CliCluster]:
    download_agent_guest()
    with Lab(PLAN) as lab, contextlib.closing((built := CliCluster(lab)).api):
        yield built


@pytest.fixture(params=[False, True], ids=["nothing-kept", "names-kept"])
def story(cluster: CliCluster, request: pytest.FixtureRequest) -> Iterator[Story]:
    yield Story(cluster, keeps_journals=request.param)
    if names := " ".join(vm.name for vm in cluster.api.vms()):
        cluster.novacron(f"vm rm {names} --purge --yes")


def test_the_lab_loses_what_is_not_flushed(story: Story) -> None:
    pool = story.cluster.lab.nodes[0].inside("/var/lib/libvirt/images")
    with (pool / "flushed").open("wb", buffering=0) as file:
        file.write(b"data")
        os.fsync(file.fileno())
    (pool / "cached").write_bytes(b"data")
    story.lose_power()
    found = {file.name: file.read_bytes() for file in pool.glob("*ed")}
    for name in found:
        (pool / name).unlink()
    assert found in ({"flushed": b"data"}, {"flushed": b"data", "cached": b""})


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("change", CHANGES)
def test_disk_changes(story: Story, change: str, is_stopped: bool) -> None:
    earlier, last = CHANGES[change]
    story.create()
    for command in earlier:
        story.rest()
        story.run(command)
    story.write()
    story.run(*["vm stop db"] * is_stopped, *last)
    story.lose_power()
    story.run(*["vm start db"] * is_stopped)
    assert story.last_block() >= story.blocks.written() > 0


@pytest.mark.parametrize("copy", [False, True], ids=["linked", "copied"])
def test_disk_from_an_image(story: Story, copy: bool, tmp_path) -> None:
    api, image, content = story.cluster.api, story.cluster.new_name(), os.urandom(USED_MIB * MIB)
    (tmp_path / image).write_bytes(bytes(FIRST_MIB * MIB) + content)
    api.add_image(image, tmp_path / image)
    disk = DiskSpec(name="root", size_gib=1, source=DiskSource(image=image, copy=copy))
    succeeded(api.wait(api.create_vm(obeying_vm("db", disk))))
    story.lose_power()
    assert story.cluster.booted("db").checksum() == hashlib.md5(content).hexdigest()


def test_snapshot_with_memory(story: Story) -> None:
    story.create()
    written = story.rest()
    story.cluster.guest("db").run("touch /in-memory")
    story.run("vm snapshot take db a --memory")
    story.lose_power()
    story.run("vm snapshot revert db a --restart --yes")
    story.cluster.booted("db").run("test -e /in-memory")
    assert story.last_block() == written


def test_revert(story: Story) -> None:
    story.create()
    written = story.rest()
    story.run("vm snapshot take db a")
    story.rest()
    story.run("vm snapshot revert db a --restart --yes")
    story.lose_power()
    assert story.last_block() == written


def test_deletion(story: Story) -> None:
    story.create()
    vm_id = story.cluster.api.vm("db").id
    story.run("vm rm db --yes")
    story.lose_power()
    for node in story.cluster.lab.nodes:
        assert not node.inside(f"/etc/libvirt/qemu/{vm_id}.xml").exists()


def test_migration_leaves_no_definition_on_its_source(story: Story) -> None:
    story.create()
    story.run("vm move-disk db root --pool shared")
    vm = story.cluster.api.vm("db")
    (source,) = (node for node in story.cluster.lab.nodes if node.name == vm.status.node_name)
    story.run("vm migrate db")
    story.lose_power()
    assert not source.inside(f"/etc/libvirt/qemu/{vm.id}.xml").exists()


def test_clone(story: Story) -> None:
    story.create()
    written = story.rest()
    story.run("vm clone db copy")
    story.lose_power()
    assert story.last_block("copy") == story.last_block() == written


@pytest.mark.parametrize("how", ["--name copy", "--name copy --at-once", "--over db --yes"])
def test_restore(story: Story, how: str) -> None:
    story.create()
    written = story.rest()
    backup = story.cluster.take_backup("db")
    story.rest()
    story.run("vm stop db", f"backup restore {backup} {how}")
    story.lose_power()
    assert story.last_block("copy" if "copy" in how else "db") == written


def test_backup_after_the_loss(story: Story) -> None:
    """Dirty bitmaps that were stored at the stop must not hide a later write."""
    story.create()
    story.rest()
    story.cluster.take_backup("db")
    story.run("vm stop db", "vm start db")
    written = story.rest()
    story.lose_power()
    story.cluster.booted("db")
    story.run(f"backup restore {story.cluster.take_backup('db')} --name copy")
    assert story.last_block("copy") == written
