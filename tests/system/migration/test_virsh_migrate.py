"""A guest that `virsh migrate` has moved runs once, and its VM continues where it is."""

import os
import signal

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.guest_image import QUICK_BOOT
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.trial import SETTLE_LIMIT_S

pytestmark = pytest.mark.lab


class Cell:
    """Two nodes, and one VM that begins on n1."""

    def __init__(self, lab, api):
        self.lab, self.api, self.novacron = lab, api, Novacron(lab.state())
        self.novacron("node", "cordon", "n2")
        size = ["--vcpus", "1", "--memory", "96MiB", "--disk", "root=1GiB@shared"]
        boot = ["--kernel", "tiny-kernel", "--initrd", "tiny-initrd"]
        self.novacron("vm", "create", "a", *size, *boot, "--cmdline", f"{QUICK_BOOT} nova.pulse=5")
        self.novacron("node", "uncordon", "n2")
        self.id = api.vm("a").id

    def ends(self):
        """Return the VM's node and the other one."""
        own = self.api.vm("a").status.node_name
        return own, {"n1": "n2", "n2": "n1"}[own]

    def migrate(self, source, destination, *options):
        to = self.lab.node(destination)
        way = ("--migrateuri", f"tcp://{to.address}", "--listen-address", to.address)
        words = ("migrate", "--live", "--unsafe", *options, *way, self.id, to.libvirt_uri)
        virsh(self.lab.node(source), *words)

    def guests(self):
        """Return libvirt's number of the guest on each node that has one."""
        active = (n for n in self.lab.nodes if self.id in virsh(n, "list", "--name"))
        return {node.name: virsh(node, "domid", self.id) for node in active}

    def until(self, phase, saying=""):
        def holds():
            status = self.api.vm("a").status
            said = " ".join(each.message for each in status.conditions)
            return status.phase == phase and saying in said

        wait_until(holds, f"the VM to be {phase}, with {saying!r}", limit_s=SETTLE_LIMIT_S)


@pytest.fixture(scope="module")
def cell():
    with Lab(LabPlan(nodes=2)) as lab:
        api = lab.api()
        try:
            yield Cell(lab, api)
        finally:
            api.close()


def test_the_vm_continues_when_its_guest_is_back(cell):
    own, other = cell.ends()
    cell.migrate(own, other)
    cell.until("Unknown", f"from {own} to {other}")
    assert list(cell.guests()) == [other]
    cell.migrate(other, own)
    guests = cell.guests()
    cell.until("Running")
    assert (list(guests), cell.guests()) == ([own], guests)


def test_a_guest_that_left_no_domain_and_no_reason_continues_where_it_is_located(cell):
    own, other = cell.ends()
    link, agent = cell.lab.link, f"{own}.agent"
    link.set_restart(agent, False)
    os.kill(link.pid_of(agent), signal.SIGKILL)
    cell.migrate(own, other, "--persistent", "--undefinesource")
    guests = cell.guests()
    link.set_restart(agent, True)
    cell.until("Unknown", f"from {own} to {other}")
    assert cell.novacron("vm", "locate", "a", other, "--yes") == f"a continues on {other}\n"
    cell.until("Running")
    assert (list(guests), cell.guests()) == ([other], guests)

    cell.novacron("vm", "migrate", "a")
    assert list(cell.guests()) == [own]


def test_the_old_nodes_log_holds_the_vm_although_no_agent_saw_it_leave(cell):
    own, other = cell.ends()
    link, agent = cell.lab.link, f"{other}.agent"
    for program in (agent, f"{own}.agent"):
        link.set_restart(program, False)
        os.kill(link.pid_of(program), signal.SIGKILL)
    cell.migrate(own, other, "--undefinesource")
    link.set_restart(f"{own}.agent", True)
    cell.until("Unknown", f"away from {own}, and no other node reports it")
    assert list(cell.guests()) == [other]
    virsh(cell.lab.node(other), "destroy", cell.id)
    link.set_restart(agent, True)
    assert cell.novacron("vm", "locate", "a", own, "--yes") == f"a is stopped on {own}\n"
    cell.novacron("vm", "start", "a")
    assert list(cell.guests()) == [own]
