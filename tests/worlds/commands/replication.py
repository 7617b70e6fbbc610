"""One cluster's records and commands as the source, or the recovery site, of the peer ``rome``."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.peers.transit import copied_disks
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.peers import wire
from controlplane.features.peers.rules import machine_of
from controlplane.features.recovery.commands import source
from controlplane.features.recovery.commands.failovers import (
    BeginRecovery,
    LiftStandby,
    choose,
    fail_over,
)
from controlplane.features.recovery.commands.moves import receiver
from controlplane.features.recovery.commands.standby_vms import (
    BeginCopy,
    FollowOriginal,
    RecordReplica,
)
from controlplane.features.recovery.rules import Standby, standby_of
from controlplane.features.recovery.sagas.failover import FAILING_OVER
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.scheduler.request import SchedulerSettings
from shared.model import NodeState, Power
from shared.parts.attachments import DiskFiles
from shared.parts.tpm import EncryptedFirmware
from shared.records.peering.recovery import RecoveryMember, RecoveryPlan, member_id
from shared.records.standbys import StandbyCopy
from shared.runtime.executor import inline
from shared.runtime.ids import domain_uuid
from tests.worlds.commands.transit import ROME, ROOT, Automatic, TransitWorld, Writes
from tests.worlds.core.world import BORN, LEADER, USER, spec

MARK = replace(ROME, operation="mark-1")
PLAN = RecoveryPlan(
    id="recovery-plan-1",
    name="shop",
    created_at=BORN,
    updated_at=BORN,
    peer=ROME.peer,
    cell=ROME.cell,
    labels={"app": "shop"},
    every_s=60,
    keep=2,
)


class ReplicationWorld(TransitWorld):
    """It is also a service's context, as far as placement needs one."""

    def __init__(self) -> None:
        super().__init__()
        self.put(replace(self.node(self.two), inventory=self.node().inventory))
        sessions = SimpleNamespace(trusts=lambda node_id: True, on_trust_change=lambda *_: None)
        self.capacity = Capacity(self.state, sessions, SchedulerSettings())
        self.offload, self.snapshots = inline, SimpleNamespace(now=self._snapshot)

    async def _snapshot(self, offload: Any) -> Any:
        return self.capacity.current()

    def switch_off(self, node_id: str) -> None:
        self.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=LEADER))
        self.age(minutes=5)
        self.apply(ConfirmOff(node_id=node_id, by=USER))

    # The source.

    def marked(self) -> str:
        """Return the id of a marked VM that runs on ``n1``; no boot is acknowledged."""
        vm = self.vm(self.guest())
        copy = {"machine": machine_of(vm), "copy": "copy-1", "base": ""}
        self.apply(source.BeginReplicaCapture(vm_id=vm.id, mark=MARK, by=USER, **copy))
        return vm.id

    def acknowledge(self, *node_ids: str, **changes: Any) -> source.AcknowledgeBoots:
        boots = {node_id: self.node(node_id).boot_id for node_id in node_ids}
        given = {"epoch": self.cluster.epoch, "cell": ROME.cell, "boots": boots}
        return source.AcknowledgeBoots(**given | changes)

    def failover(self, vm_id: str, **changes: Any) -> source.NoteFailovers:
        given = {"epoch": self.cluster.epoch, "failovers": {vm_id: ROME.vm}} | changes
        return source.NoteFailovers(peer=ROME.peer, cell=ROME.cell, by=USER, **given)

    # The recovery site.

    def member(self, name: str = "web") -> RecoveryMember | None:
        return self.state.find(RecoveryMember, member_id(ROME.cell, f"vm-{name}"))

    def standby(self, name: str = "web") -> Standby:
        found = standby_of(self.state, self.member(name))
        assert found is not None
        return found

    def replicated(self, name: str = "web", copies: int = 1, **changes: Any) -> Standby:
        """Return a new standby VM on ``n1``, whose copies are a minute apart."""
        original = replace(MARK, vm=f"vm-{name}")
        self.put(PLAN)
        self.put(
            RecoveryMember(
                id=member_id(ROME.cell, original.vm),
                plan=PLAN.id,
                tenant=PLAN.tenant,
                name=name,
                source=original,
                created_at=self.clock.now(),
                runs=True,
            )
        )
        self.apply(self.follow(name, self.node_id, **changes))
        for _ in range(copies):
            self.apply(self.next_copy(name))
        return self.standby(name)

    def follow(
        self, name: str = "web", node_id: str = "", warnings: tuple[str, ...] = (), **changes: Any
    ) -> Automatic:
        member = self.member(name)
        assert member is not None
        wanted = spec(**{"disks": (ROOT,), "power": Power.STOPPED} | changes)
        found = wire.Description(
            vm=member.source.vm,
            name=name,
            spec=wanted,
            domain_uuid=domain_uuid(name),
            generation_id=domain_uuid(f"generation of {name}"),
            instance_id=member.source.vm,
            machine="",
            epoch=1,
        )
        new = CreateVm(name=name, tenant=PLAN.tenant, labels=PLAN.labels, spec=wanted, by=LEADER)
        follow = FollowOriginal(
            member_id=member.id,
            digest="",
            found=found,
            new=new,
            vm_id=member.vm,
            node_id=node_id,
            check=self.capacity.check_capacity,
            warnings=warnings,
        )
        return Automatic(follow)

    def next_copy(self, name: str = "web", *, at_rest: bool = False) -> RecordReplica:
        """Begin a copy a minute later, and return the command that lets it count."""
        self.age(minutes=1)
        self.apply(BeginCopy(member_id=self.standby(name).member.id, rests=""))
        standby = receiver(self.state, self.standby(name))
        assert standby.member.pending is not None
        copy = StandbyCopy(
            id=standby.member.pending.copy,
            at=self.clock.now(),
            disks=copied_disks(standby.vm),
            generation=0,
            change=0,
            at_rest=at_rest,
        )
        return RecordReplica(
            member_id=standby.member.id,
            series_id=standby.series.id,
            copy=copy,
            firmware=EncryptedFirmware(),
        )

    def decide_failover(self, copy: StandbyCopy) -> LiftStandby:
        """Fail ``web`` over, and return the command that lifts its hold."""

        def decide(transaction: Transaction) -> None:
            choose(transaction, self.standby(), copy, runs=True)
            fail_over(transaction, self.standby(), "op-1", USER)

        self.apply(Writes(decide))
        standby = self.standby()
        chains = tuple(DiskFiles(disk=d.name, files=(f"{d.name}.qcow2",)) for d in copy.disks)
        return LiftStandby(
            member_id=standby.member.id,
            series=standby.series,
            copy=copy,
            chains=chains,
            other_files=(),
            by=USER,
        )


def begin(kind: str) -> BeginRecovery:
    saga = FAILING_OVER
    return BeginRecovery(
        plan_id=PLAN.id, kind=kind, steps=saga.names, no_return=saga.no_return, by=USER
    )
