"""Builds the cluster of a run, and holds what its users, faults and checks share."""

from __future__ import annotations

import contextlib
import itertools
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from sdk import inputs
from sdk.client import Client
from sdk.errors import ClientError
from sdk.views.vm import VmView
from tests.contract.agent_guest import download_agent_guest
from tests.lab import ceph, layout, power
from tests.lab.ceph import Ceph, ceph_cluster
from tests.lab.cluster import Lab, LabPlan
from tests.lab.nodes import DEFINITIONS, LightNode
from tests.lab.own_network import own_network
from tests.lab.runtime import Release
from tests.lab.vault import LabVault
from tests.soak import guest
from tests.soak.history import Failed, History
from tests.soak.ledger import Ledger
from tests.soak.planted import Bug

PLAN = LabPlan(
    nodes=3,
    replicas=3,
    members=3,
    cpus=16,
    memory_mib=4096,
    vault=True,
    guest_agent=True,
    ovn=True,
    shared_pool_gib=64,
    volatile_disks=True,
)
LOCAL, SHARED, RBD = POOLS = ("default", "shared", "rbd")
TARGET, SPARE_NETWORK, GROUP = "main", "spare", "members"
STANDBY_LABEL, SCHEDULE_LABEL = {"standby": "yes"}, {"schedule": "yes"}
VMS, MEMBERS = 10, 2
# Fencing that began during a fault may switch the node off so long after it.
FENCING_LAG_S = 60.0
WAIT_LIMIT_S, NOTE_PERIOD_S = 600.0, 60.0


class SoakLab(Lab):
    """Tells the ledger which guests a power loss stops, and checks that fencing has a cause."""

    def __init__(self, history: History, bug: Bug | None) -> None:
        super().__init__(PLAN, history.note)
        # By default, a vault would refuse to delete any backup of a run.
        self.vault = LabVault(settings="min_age_days = 0\n")
        self.ledger = Ledger(history, self.has_migrated)
        self.disturbed_until: dict[str, float] = {}
        self._history = history
        self._bug = bug
        self._keeps_journals = itertools.cycle((False, True))

    def pull_plug(self, name: str) -> None:
        self._history.note(f"{name} is switched off", "power losses")
        if time.time() > self.disturbed_until.get(name, -math.inf) + FENCING_LAG_S:
            self._history.fail(f"{name} was fenced without a cause")
        self._lose_guests(self.node(name))
        self.node(name).crash(self.link, keeps_journals=next(self._keeps_journals))
        self._lose_guests(self.node(name))

    def _lose_guests(self, node: LightNode) -> None:
        """A VM that is about to be restarted has no QEMU, but can lose its disks as well."""
        for place in (node.directory / "run/libvirt/qemu", node.inside(DEFINITIONS)):
            for file in place.glob("vm-*.xml"):
                self.ledger.guest(file.stem).lost_node = True

    def has_migrated(self, vm_id: str) -> bool:
        for file in layout.STATE_DIR.glob(f"nodes/*/run/libvirt/qemu/{vm_id}.pid"):
            with contextlib.suppress(OSError):
                if b"\0-incoming\0" in Path("/proc", file.read_text(), "cmdline").read_bytes():
                    return True
        return False

    def _boot_nodes(self, artefact_dir: Path | None) -> None:
        guest.add_program(artefact_dir)
        if self._bug is not None:
            self._bug.plant(Release.PRESENT.source_dir)
        super()._boot_nodes(artefact_dir)


class Cell:
    """``kept`` has the VMs that must exist, and ``deleted`` those that a user wants deleted."""

    def __init__(
        self, lab: SoakLab, storage: Ceph, controllers: power.Controllers, history: History
    ) -> None:
        self.lab, self.ceph, self.controllers, self.history = lab, storage, controllers, history
        self.ledger = lab.ledger
        state = lab.state()
        self.api = Client(state.api, Path(state.token).read_text(), ca=state.ca)
        self.kept: set[str] = set()
        self.deleted: set[str] = set()
        # The files that a restore of the control plane has retained, by design.
        self.retained: set[str] = set()
        self._numbers = itertools.count(1)

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def vms(self) -> tuple[VmView, ...]:
        found = self.api.vms.list()
        for vm in found:
            self.ledger.identify(vm.id, vm.name)
        return found

    def findings(self, *verdicts: str) -> dict[str, str]:
        """Return what `doctor` says, by code."""
        items = self.api.findings.get().items
        return {it.code: f"{it.subject}: {it.detail}" for it in items if it.verdict in verdicts}

    def require(self, complaints: Callable[[], list[str]], limit_s: float = WAIT_LIMIT_S) -> None:
        """Ask, through errors of the API, until there is no complaint. Raises Failed."""
        deadline, note_at = time.monotonic() + limit_s, time.monotonic() + NOTE_PERIOD_S
        while True:
            try:
                found = complaints()
            except ClientError as error:
                found = [str(error)]
            if not found:
                return
            if time.monotonic() > deadline:
                said: object = "nothing"
                with contextlib.suppress(ClientError):
                    said = self.findings("warning", "failed")
                text = f"after {limit_s:.0f} s: {'; '.join(found)}\ndoctor says {said}"
                self.history.fail(text, found[0].split()[0])
                raise Failed
            if time.monotonic() > note_at:
                note_at += NOTE_PERIOD_S
                self.history.note(f"waiting: {'; '.join(found)}")
            self.history.sleep(2)

    def furnish(self) -> None:
        """Create all that the users need, except for VMs."""
        api = self.api
        source = inputs.NewCephSource(monitors=[ceph.ADDRESS], pool=ceph.POOL, user=ceph.USER)
        api.pools.create(name=RBD, ceph=source, key=self.ceph.key)
        api.backup_targets.create(name=TARGET, url=str(self.lab.vault.targets / TARGET))
        for node in self.lab.nodes:
            device = inputs.NewPowerDevice(
                agent="fence_ipmilan",
                address=self.controllers[node.name].address,
                user=power.USER,
                password=power.PASSWORD,
                options={"cipher": "3"},
            )
            api.nodes.set_power(node.name, devices=[device])
        api.networks.create(name=guest.NETWORK, overlay=True, subnet=guest.SUBNET)
        api.networks.create(name=SPARE_NETWORK, overlay=True, subnet="10.0.1.0/24")
        api.security_groups.create(name=guest.SECURITY_GROUP, allow=[f"udp:{guest.OPEN_PORT}"])
        api.standbys.create(name="all", labels=STANDBY_LABEL, every_s=60, on_node_loss="restart")
        api.schedules.create(name="all", labels=SCHEDULE_LABEL, snapshot=True, every_s=300, keep=2)
        self.require(
            lambda: [f"{RBD} is pending"] * (api.pools.get(RBD).status.ready_nodes < PLAN.nodes)
        )
        for pool in POOLS:
            api.templates.create(name=pool, spec=guest.spec(pool))

    def populate(self) -> None:
        for number in range(VMS):
            pool = POOLS[number % len(POOLS)]
            labels = (STANDBY_LABEL, SCHEDULE_LABEL, {})[number // len(POOLS) % 3]
            self.api.vms.create(name=self.new_name("v"), template=pool, labels=labels, wait=False)
        times = inputs.TimesPatch(notice_s=0, settle_s=10)
        self.api.vm_groups.create(name=GROUP, template=SHARED, count=MEMBERS, times=times)


@contextlib.contextmanager
def soak_cell(history: History, bug: Bug | None) -> Iterator[Cell]:
    """Run a cluster in a network without a route out, for the length of the block."""
    download_agent_guest()
    with ceph_cluster() as storage, own_network(), SoakLab(history, bug) as lab:
        storage.connect_lab()
        with power.Controllers(lab) as controllers:
            cell = Cell(lab, storage, controllers, history)
            with cell.api:
                yield cell
