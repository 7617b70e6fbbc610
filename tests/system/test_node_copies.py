"""A spare machine is restored from the backup of a node that has only lost its network."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.lab import network
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.guest_image import QUICK_BOOT
from tests.lab.layout import NODE_CONFIG_DIR, NODE_STATE_DIR
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS, LightNode
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.observers.audit import virsh

pytestmark = pytest.mark.lab

BACKED_UP = (NODE_STATE_DIR, NODE_CONFIG_DIR, POOLS["default"], POOLS["novacron-console"])
LIMIT_S = 120.0


def back_up(node: LightNode, backup: Path) -> None:
    for number, path in enumerate(BACKED_UP):
        subprocess.run(["cp", "-a", node.inside(path), backup / str(number)], check=True)


def restore(backup: Path, original: LightNode, spare: LightNode) -> None:
    for number, path in enumerate(BACKED_UP):
        shutil.rmtree(spare.inside(path))
        subprocess.run(["cp", "-a", backup / str(number), spare.inside(path)], check=True)
    settings = spare.inside(NODE_CONFIG_DIR) / "agent.toml"
    settings.write_text(settings.read_text().replace(original.address, spare.address))


def test_a_restored_node_runs_no_vm_until_the_original_is_confirmed_off(tmp_path: Path) -> None:
    with Lab(LabPlan(nodes=2)) as lab, closing(lab.api()) as api:
        (original, spare), novacron = lab.nodes, Novacron(lab.state())
        novacron("node", "drain", "n2")
        lab.link.stop("n2.agent")
        novacron("node", "rm", "n2", "--yes")
        create = "vm create a --vcpus 1 --memory 96MiB --disk root=1GiB --kernel tiny-kernel"
        novacron(*create.split(), "--initrd", "tiny-initrd", "--cmdline", QUICK_BOOT)
        domain = api.vm("a").id
        back_up(original, tmp_path)

        def runs_on(node: LightNode) -> bool:
            return domain in virsh(node, "list", "--name")

        def await_refusal(node: LightNode) -> None:
            def is_refused() -> bool:
                other = api.nodes()[0].other_machine
                return other is not None and other.address == node.address

            wait_until(is_refused, f"{node.address} to be refused", limit_s=LIMIT_S)

        def reboot_original() -> None:
            original.boot(lab.link)
            original.wait_for_libvirtd(lab.link)
            original.start_agent(lab.link)

        network.set_cable("n1", up=False)
        wait_until(lambda: api.nodes()[0].state != "ready", "n1 to be unreachable", limit_s=LIMIT_S)
        restore(tmp_path, original, spare)
        spare.start_agent(lab.link)
        await_refusal(spare)
        assert (runs_on(original), runs_on(spare)) == (True, False)
        assert f"{spare.address} used this node's certificate" in novacron("node", "show", "n1")
        doctor = subprocess.run(
            (*NOVACRON, "doctor"), env=novacron.environ, capture_output=True, text=True, check=False
        )
        assert "node n1: another machine uses its certificate" in doctor.stdout
        wait_until(
            lambda: "node_duplicate" in novacron("alert", "ls", "-o", "json"),
            "the alert",
            limit_s=LIMIT_S,
        )

        # The original's own reboot still restarts the VM, although the copy keeps connecting.
        original.crash(lab.link)
        reboot_original()
        wait_until(lambda: runs_on(original), "the VM to run again", limit_s=LIMIT_S)
        assert not runs_on(spare)

        original.crash(lab.link)
        wait_until(lambda: api.nodes()[0].state != "ready", "n1 to be unreachable", limit_s=LIMIT_S)
        novacron("node", "confirm-off", "n1", "--yes")
        wait_until(lambda: runs_on(spare), "the VM to run on the spare", limit_s=LIMIT_S)

        reboot_original()
        await_refusal(original)
        assert (runs_on(original), runs_on(spare)) == (False, True)
