"""A new boot ends a node's attempts only on the same hardware."""

import pytest
from msgspec.structs import replace

from controlplane.commands.node.admission import RenewCertificate
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import REPLACED, SetNodeState
from controlplane.commands.node.replacement import SEEN_AGAIN_AFTER, RecordOtherMachine
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.services.checks.nodes import check_machines
from shared.errors import Conflict
from shared.model import NodeState, ObservedPower
from shared.parts.machines import (
    OTHER_MACHINE_REPORTED_FOR,
    MachineEvidence,
    MachineIdentity,
    is_same_hardware,
)
from shared.parts.node_power import NodeOff, NodePower, OffProof, PowerDevice, as_off
from shared.parts.restores import Restored
from shared.records.cluster import Cluster
from tests.worlds.core.world import BORN, INVENTORY, LEADER, USER, CoreWorld


def identity(text):
    """Return the identity ``UUID/MACS``, in which each letter is a MAC address."""
    uuid, macs = text.split("/")
    return MachineIdentity(firmware_uuid=uuid, macs=tuple(macs))


OWN, SPARE, UNREADABLE = identity("1/ab"), identity("2/cd"), identity("/")


def evidence(hardware, *earlier_boots, last_session=""):
    return MachineEvidence(
        identity=hardware, earlier_boots=earlier_boots, last_session=last_session
    )


class Site(CoreWorld):
    """n1 runs the VM db in boot-1, on the hardware ``OWN``."""

    def __init__(self, level=REVIEW_LEVEL):
        super().__init__()
        self.set_cluster(schema_level=level)
        self.join("n1", machine=evidence(OWN))
        self.vm_id = self.running("db")

    def set_cluster(self, **fields):
        cluster = Cluster(**{"id": "c-1", "cell": "c", "epoch": 1, "created_at": BORN, **fields})
        self.state.put(cluster, self.state.revision)

    def change(self, **fields):
        self.state.put(replace(self.node(), **fields), self.state.revision)

    def admits(self, machine, boot_id="boot-2"):
        before = self.node()
        try:
            self.join("n1", boot_id=boot_id, machine=machine)
        except Conflict as refusal:
            assert "novacron node confirm-off n1" in str(refusal)  # noqa: PT017
            assert self.node() == before
            return False
        return True

    def confirm_off(self):
        self.apply(SetNodeState(node_id=self.node_id, state=NodeState.SILENT, by=LEADER))
        self.apply(ConfirmOff(node_id=self.node_id, by=USER))

    def sight(self, hardware, *, concurrent=False, guests=0):
        self.apply(
            RecordOtherMachine(
                name="n1",
                address="192.0.2.9",
                boot_id="boot-2",
                identity=hardware,
                running_guests=guests,
                concurrent=concurrent,
            )
        )

    def findings(self):
        return {issue.code.value: issue for issue in check_machines([self.node()], self.clock.at)}


@pytest.mark.parametrize(
    ("before", "after", "is_same"),
    [
        pytest.param("1/ab", "1/ab", True, id="reboot"),
        pytest.param("1/ab", "1/ac", True, id="one NIC replaced"),
        pytest.param("1/", "1/", True, id="only random MACs"),
        pytest.param("/ab", "/abc", True, id="no UUID, NIC added"),
        pytest.param("/ab", "1/ab", True, id="dmidecode installed"),
        pytest.param("1/ab", "2/cd", False, id="spare"),
        pytest.param("1/ab", "2/ab", False, id="new mainboard, or clone with the same MACs"),
        pytest.param("1/ab", "1/cd", False, id="boards that share a UUID"),
        pytest.param("1/ab", "1/", False, id="MACs unreadable"),
        pytest.param("/ab", "/ac", False, id="no UUID, NIC moved to a spare"),
        pytest.param("1/", "/a", False, id="nothing to compare"),
        pytest.param("1/ab", "/", False, id="unreadable"),
        pytest.param("/", "/", False, id="never readable"),
    ],
)
def test_hardware_is_the_same_only_on_proof(before, after, is_same):
    assert is_same_hardware(identity(before), identity(after)) is is_same
    assert is_same_hardware(identity(after), identity(before)) is is_same


@pytest.mark.parametrize(
    ("machine", "boot_id", "is_admitted"),
    [
        pytest.param(evidence(OWN, "boot-1"), "boot-2", True, id="reboot"),
        pytest.param(evidence(OWN), "boot-2", True, id="older state on the same hardware"),
        pytest.param(evidence(SPARE), "boot-1", True, id="same boot"),
        pytest.param(None, "boot-2", True, id="agent of 0.7"),
        pytest.param(evidence(SPARE), "boot-2", False, id="copy"),
        pytest.param(evidence(SPARE, "boot-1"), "boot-2", False, id="the record wins"),
        pytest.param(evidence(UNREADABLE), "boot-2", False, id="unreadable"),
        pytest.param(evidence(OWN, last_session="boot-0"), "boot-0", False, id="earlier boot"),
    ],
)
def test_a_boot_is_judged_by_the_recorded_hardware(machine, boot_id, is_admitted):
    assert Site().admits(machine, boot_id) is is_admitted


@pytest.mark.parametrize(
    ("last_agent", "machine", "is_admitted"),
    [
        pytest.param("0.8.0", evidence(OWN, "boot-1", last_session="boot-1"), True, id="reboot"),
        pytest.param("0.8.0", evidence(SPARE), False, id="copy"),
        pytest.param("0.8.0", evidence(SPARE, "boot-0", last_session="boot-0"), False, id="old"),
        pytest.param("0.7.0", evidence(OWN), True, id="upgraded with the reboot"),
    ],
)
def test_before_the_upgrade_is_finalized_the_agents_state_decides(last_agent, machine, is_admitted):
    site = Site(TOPOLOGY_LEVEL)
    versions = replace(INVENTORY.versions, agent=last_agent)
    site.change(inventory=replace(INVENTORY, versions=versions))
    site.sight(SPARE)
    assert site.admits(machine) is is_admitted
    assert (site.node().machine, site.node().other_machine) == (None, None)


@pytest.mark.parametrize(
    ("recorded", "machine", "is_admitted"),
    [
        pytest.param(None, evidence(OWN, last_session="boot-2"), True, id="rebooted long ago"),
        pytest.param(None, evidence(SPARE), False, id="copy"),
        pytest.param(OWN, evidence(OWN, last_session="boot-2"), True, id="recorded"),
        pytest.param(OWN, evidence(SPARE, last_session="boot-2"), False, id="replaced since"),
        pytest.param(UNREADABLE, evidence(UNREADABLE, last_session="boot-2"), False, id="none"),
    ],
)
def test_after_a_restore_a_copy_is_refused_too(recorded, machine, is_admitted):
    site = Site()
    restored = Restored(backup_at=BORN, at=BORN)
    site.set_cluster(epoch=2, schema_level=REVIEW_LEVEL, restored=restored)
    site.change(machine=recorded)
    assert site.admits(machine) is is_admitted
    assert site.node().other_machine is None


def test_a_spare_takes_over_after_confirm_off_and_the_original_is_then_refused():
    site = Site()
    site.sight(SPARE)
    site.confirm_off()
    assert site.admits(evidence(SPARE))
    assert (site.node().machine, site.node().cordoned, site.findings()) == (SPARE, False, {})
    assert "node.replaced" in site.events()
    site.apply(EndAttempt(vm_id=site.vm_id, by=LEADER))
    site.permit(site.vm_id)
    assert not site.admits(evidence(OWN, last_session="boot-1"), "boot-1")
    assert not site.admits(evidence(OWN, "boot-1", last_session="boot-1"), "boot-3")


def test_machines_that_alternate_on_an_idle_node_are_a_finding():
    site = Site()
    site.report(site.vm_id, ObservedPower.SHUT_OFF)
    assert site.admits(evidence(SPARE))
    assert not site.findings()
    assert site.admits(evidence(OWN, last_session="boot-1"), "boot-1")
    assert list(site.findings()) == ["node_duplicate"]
    assert site.admits(evidence(SPARE, last_session="boot-2"))
    assert site.node().other_machine.identity == OWN


@pytest.mark.parametrize(("hardware", "is_cordoned"), [(OWN, False), (SPARE, True)])
def test_the_old_machines_power_devices_do_not_fence_a_new_one(hardware, is_cordoned):
    site = Site()
    device = PowerDevice(agent="fence_ipmilan", address="192.0.2.101")
    site.change(power=NodePower(devices=(device,), proven_at=BORN))
    site.confirm_off()
    assert site.admits(evidence(hardware))
    node = site.node()
    seen = (node.hands_off, node.cordon_reason == REPLACED, node.power.proven_at is None)
    assert seen == (is_cordoned,) * 3


def test_a_refused_copy_does_not_take_the_place_of_a_fenced_node_without_a_person():
    site = Site()
    site.sight(SPARE)
    site.change(boot_id=as_off("boot-1"), off=NodeOff(at=BORN, by="l", proof=OffProof.DEVICE))
    assert not site.admits(evidence(SPARE))
    site.confirm_off()
    assert site.admits(evidence(SPARE))


@pytest.mark.parametrize(
    ("hardware", "concurrent", "is_trusted"),
    [(OWN, True, False), (OWN, False, True), (SPARE, True, True)],
)
def test_hardware_proves_nothing_once_an_identical_clone_was_seen(hardware, concurrent, is_trusted):
    site = Site()
    site.sight(hardware, concurrent=concurrent)
    site.clock.at += OTHER_MACHINE_REPORTED_FOR
    site.sight(hardware)
    assert site.admits(evidence(OWN, "boot-1"), "boot-3") is is_trusted


def test_a_refused_machine_is_one_event_and_one_write_a_minute_until_it_is_gone():
    site = Site()
    site.sight(SPARE, guests=2)
    first = site.node()
    site.sight(SPARE, guests=2)
    assert site.node() == first
    assert "192.0.2.9, and runs 2 VMs" in site.findings()["node_duplicate"].own
    site.clock.at += SEEN_AGAIN_AFTER
    site.sight(SPARE)
    other = site.node().other_machine
    assert other.since == first.other_machine.since < other.seen_at
    assert site.events().count("node.duplicate") == 1
    site.clock.at += OTHER_MACHINE_REPORTED_FOR
    assert not site.findings()


def test_a_node_without_an_identity_is_a_finding_before_it_reboots():
    site = Site()
    site.change(machine=UNREADABLE)
    assert list(site.findings()) == ["node_without_identity"]


def test_only_the_nodes_own_boot_renews_its_certificate():
    site = Site()
    renew = RenewCertificate(name="n1", address="192.0.2.1", shown="a", serial="b", expires_at=BORN)
    assert isinstance(site.refused(replace(renew, boot_id="boot-2")), Conflict)
    assert site.apply(replace(renew, boot_id="boot-1")) == site.apply(renew) == "n1"
