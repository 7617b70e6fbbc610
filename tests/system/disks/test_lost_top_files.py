"""A volume whose top file was removed by hand is refused, and never silently gives older data."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from shared.model import DiskSpec
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.layout import LabError
from tests.lab.nodes import POOLS
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.cli_cluster import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]

ROOT = DiskSpec(name="root", size_gib=1)
FIND = "until grep -l data /sys/block/vd*/serial; do usleep 100000; done"


def on_volume(guest: ObeyingGuest, command: str) -> str:
    guest.wait_for_agent()
    return guest.run(command.format(f"/dev/{guest.run(FIND).split('/')[3]}"))


def write(guest: ObeyingGuest, word: str) -> None:
    on_volume(guest, f"echo {word} | dd of={{}} conv=fsync")


def read(guest: ObeyingGuest) -> str:
    return on_volume(guest, "head -n 1 {}").strip()


def test_volume_without_its_top_file_is_refused_by_running_and_stopped_vms() -> None:
    with Lab(LabPlan(nodes=1, guest_agent=True)) as lab, closing(lab.api()) as api:
        novacron, (node,) = Novacron(lab.state()), lab.nodes
        first, heir = (
            ObeyingGuest(node, succeeded(api.wait(api.create_vm(obeying_vm(name, ROOT)))).target)
            for name in ("first", "heir")
        )
        volume = json.loads(novacron("volume", "create", "data", "--size", "1", "-o", "json"))
        first.wait_for_agent()
        novacron("volume", "attach", "data", "first")
        write(first, "older")
        novacron("vm", "snapshot", "take", "first", "one")
        write(first, "newest")
        novacron("vm", "rm", "first", "--yes")
        pool = node.inside(POOLS["default"])
        (top,), below = pool.glob(f"{volume['id']}+*"), f"{volume['id']}.qcow2"
        saved = top.read_bytes()

        def check_refused() -> None:
            top.unlink()
            with pytest.raises(LabError, match="the file with the newest data") as refused:
                novacron("volume", "attach", "data", "heir")
            assert top.name in str(refused.value)
            show = ("volume", "show", "data", "-o", "json")
            wait_for(lambda: json.loads(novacron(*show))["vm"] is None, "the rollback")
            assert not top.exists()

        heir.wait_for_agent()
        check_refused()
        top.write_bytes(saved)
        novacron("volume", "attach", "data", "heir")
        assert read(heir) == "newest"

        novacron("vm", "stop", "heir")
        novacron("volume", "detach", "data")
        check_refused()
        # The manual's way to accept older data.
        backing = ("--backing-vol", below, "--backing-vol-format", "qcow2")
        virsh(node, "vol-create-as", "default", top.name, "1G", "--format", "qcow2", *backing)
        novacron("volume", "attach", "data", "heir")
        novacron("vm", "start", "heir")
        assert read(heir) == "older"
