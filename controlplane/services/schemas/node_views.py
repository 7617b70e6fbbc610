"""Defines the API's answers about nodes, their join tokens and admissions."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.telemetry.progress import Progress as Progress
from shared.journals.fencing import Hold
from shared.model import (
    NodeState,
)
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.inventory import Inventory
from shared.parts.machines import MachineIdentity, OtherMachine
from shared.parts.node_faults import NodeFault
from shared.parts.node_power import PowerFault, WatchdogState
from shared.parts.taints import Taint
from shared.records.admission import Issued
from shared.text.names import Labels
from shared.text.open_enum import OpenEnum


class Allocated(Struct, frozen=True, kw_only=True):
    """The resources that a node's VMs and other domains use, with QEMU's memory overhead.

    ``vms`` counts all VMs that are bound to the node, including stopped ones, which use nothing.
    """

    vcpus: int
    memory_mib: int
    vms: int


class PowerDeviceView(Struct, frozen=True, kw_only=True):
    """A power device; its password is never shown.

    ``says_on`` is the power state that it reported while the node was connected: false if it
    belongs to another machine, null before it has responded.
    """

    agent: str
    address: str
    port: int | None
    plug: str
    user: str
    options: dict[str, str]
    group: int
    has_password: bool
    says_on: bool | None


class PowerView(Struct, frozen=True, kw_only=True):
    """A node's power devices. ``on_again``: the node is powered on after its VMs are released for
    HA restart.

    ``proven_at``: a test has shown that the devices control this node and no other. ``faults`` are
    the replicas that could not query the devices at their last check.
    """

    devices: tuple[PowerDeviceView, ...] = ()
    on_again: bool = True
    proven_at: datetime | None = None
    faults: tuple[PowerFault, ...] = ()


class OffProof(OpenEnum):
    """The evidence that a node is off: a person, or a device."""

    PERSON = "person"
    DEVICE = "device"
    UNKNOWN = "unknown"


class NodeOff(Struct, frozen=True, kw_only=True):
    """The time at which a node was confirmed off, the principal who stated it, and the proof.

    ``by_watchdog``: the device is the node's watchdog, whose reset its partners have proven.
    """

    at: datetime
    by: str
    proof: OffProof
    by_watchdog: bool = False


class WatchdogView(Struct, frozen=True, kw_only=True):
    """A node's watchdog. A failover works only in the ``state`` ``armed``; ``why`` explains others.

    ``is_armed``: at its last report, isolation for ``timeout_s`` would have reset the node.
    ``is_disarmed``: the daemon has obeyed a pause, a cordon with ``hands_off`` or a ``disable``.
    ``tested_at`` is null unless this ``device`` has passed a test. ``reset_reason`` is that of the
    last reset by the watchdog.
    """

    state: WatchdogState
    why: str
    enabled: bool
    timeout_s: int
    paused_until: datetime | None
    is_armed: bool
    is_disarmed: bool
    partners: tuple[str, ...]
    device: str
    device_fault: str
    is_softdog: bool
    period_s: int
    tested_at: datetime | None
    reset_reason: str


class NodeOvnView(Struct, frozen=True, kw_only=True):
    """``vms`` counts those in overlay networks that the node has or is getting, running or not.

    ``behind_since``: since when it has not applied changes to these networks.
    """

    vms: int
    behind_since: datetime | None


class NodeMaintenanceView(Struct, frozen=True, kw_only=True, gc=False):
    """A node's turn in the maintenance run with the id ``run``.

    ``detail`` says what its ``stage`` waits for, or what has failed. ``is_evacuated``: no guest
    runs, and the node is not fenced until it returns.
    """

    run: str
    stage: UpdateStage
    since: datetime
    detail: str
    is_evacuated: bool


class NodeView(Struct, frozen=True, kw_only=True):
    """A node. ``must_tell``: after a restore, it gets no new VMs before it has reported its own.

    ``left_at``: its agent was stopped cleanly at that time, as for a reboot, and has not returned.
    ``gone``: an operator has declared it gone. ``off``: it is confirmed off, and its VMs may start
    on other nodes; ``not_switched_off`` is the reason why an unreachable node is not fenced.
    ``power`` is null if no power device can fence it. ``unrecorded_vms`` are VMs on the node that
    have no record. ``faults`` keep a connected node from running guests: it gets no new VMs.
    ``ovn`` is null if it does not use overlay networks. ``cordoned_by`` is who gave the
    ``cordon_reason``; empty for a cordon from before 0.8. ``watchdog`` is null if the node has
    never run ``novacron-watchdog``. ``needs_reboot``: an update of its packages asks for a reboot.
    """

    id: str
    name: str
    labels: Labels
    created_at: datetime
    updated_at: datetime
    revision: str
    cordoned: bool
    cordon_reason: str
    cordoned_by: str = ""
    hands_off: bool
    taints: tuple[Taint, ...]
    failing_parts: tuple[str, ...] = ()
    state: NodeState
    state_since: datetime
    left_at: datetime | None
    address: str
    boot_id: str
    machine: MachineIdentity | None = None
    other_machine: OtherMachine | None = None
    inventory: Inventory | None
    foreign_domains: tuple[str, ...]
    must_tell: bool
    gone: bool
    off: NodeOff | None
    power: PowerView | None
    watchdog: WatchdogView | None = None
    not_switched_off: Hold | None
    unrecorded_vms: tuple[str, ...]
    faults: tuple[NodeFault, ...]
    ovn: NodeOvnView | None
    allocated: Allocated
    needs_reboot: bool = False
    maintenance: NodeMaintenanceView | None = None


class KsmVmView(Struct, frozen=True, kw_only=True):
    id: str
    name: str
    tenant_name: str


class KsmView(Struct, frozen=True, kw_only=True):
    """The memory that kernel samepage merging saves on a node; placement does not count on it.

    ``still_mergeable`` are running VMs whose pages can be merged although their tenant does not
    share memory. ``unchecked`` ones of such tenants do not respond.
    """

    running: bool
    saved_mib: int
    still_mergeable: tuple[KsmVmView, ...]
    unchecked: tuple[KsmVmView, ...]


class JoinTokenView(Struct, frozen=True, kw_only=True):
    """``nodes`` are those that may use the token, any if empty; one with a ``vault`` is for the
    vault of this name, and not for nodes. ``used_by`` is the machine that used it.
    """

    id: str
    nodes: tuple[str, ...]
    vault: str | None
    needs_approval: bool
    created_at: datetime
    created_by: str
    expires_at: datetime
    used_by: str


class NewJoinTokenView(JoinTokenView, frozen=True, kw_only=True):
    """``token`` is the secret for the machine; it is returned only this once."""

    token: str


class JoinTokenList(Struct, frozen=True, kw_only=True):
    items: tuple[JoinTokenView, ...]
    next_cursor: str | None
    revision: str


class AdmissionView(Struct, frozen=True, kw_only=True):
    """A node's admission. ``expires_at`` is the expiry of its newest certificate; it is renewed
    early.

    Until the node has joined, its name is its only id.
    """

    id: str
    name: str
    address: str
    approved: bool
    created_at: datetime
    expires_at: datetime | None
    revoked_at: datetime | None
    reason: str
    join_token: str


class AdmissionList(Struct, frozen=True, kw_only=True):
    items: tuple[AdmissionView, ...]
    next_cursor: str | None
    revision: str


class EnrolmentView(Struct, frozen=True, kw_only=True):
    """``certificates`` is null until the node is approved; the node asks again until then."""

    approved: bool
    certificates: Issued | None


class NodeList(Struct, frozen=True, kw_only=True):
    items: tuple[NodeView, ...]
    next_cursor: str | None
    revision: str
