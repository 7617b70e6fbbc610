"""Defines the records of recovery plans, all of which are at the recovery site."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct, field

from shared.journals.peers import Counterpart
from shared.model import DEFAULT_TENANT, Record
from shared.records.standbys import EVERY_S, KEEP
from shared.text.names import Labels, Name

# Each call to a source names its plans, and the answer their VMs, in about 300 bytes each.
PLANS_MAX = 100
MEMBERS_MAX = 2000
ORDER_LABEL = "recovery-order"
TEST_LABEL = "recovery-test"
PAUSE_S = 30
TESTED_MAX = 50


class DrilledVm(Struct, frozen=True, kw_only=True, gc=False):
    """A VM in a test. ``start_s`` counts from the start of the first stage, as in a failover."""

    name: str
    data_age_s: int | None = None
    start_s: int | None = None
    problem: str = ""


class Drill(Struct, frozen=True, kw_only=True, gc=False):
    """A test in which ``started`` of ``total`` VMs ran. ``vms`` has at most ``TESTED_MAX``: the
    failed ones, then the slowest.
    """

    operation: str
    at: datetime
    total: int
    started: int
    vms: tuple[DrilledVm, ...] = ()


class RecoveryPlan(Record, frozen=True, kw_only=True):
    """Replicates the VMs with all of ``labels``, from the tenant of the same name in a peer.

    ``cell`` is the peer's id, and ``peer`` its name at the plan's creation. ``networks`` and
    ``pools`` add to the peer's maps. ``problem`` is why the peer lists none, or not all, of its
    VMs. ``passed_at`` is the date of the last test in which all VMs have started.
    """

    name: Name
    tenant: str = DEFAULT_TENANT
    created_at: datetime
    updated_at: datetime
    peer: str
    cell: str
    labels: Labels
    every_s: int = EVERY_S
    keep: int = KEEP
    pause_s: int = PAUSE_S
    mib_per_s: int = 0
    networks: dict[str, str] = field(default_factory=dict)
    pools: dict[str, str] = field(default_factory=dict)
    problem: str = ""
    passed_at: datetime | None = None
    last_test: Drill | None = None


class PendingCopy(Struct, frozen=True, kw_only=True, gc=False):
    """A copy in progress, which a new leader resumes. ``rests`` is as in ``RecoveryMember``.

    ``is_captured``: the source is known to have begun its capture soon after ``began_at``.
    ``source_epoch`` is the source's when the copy began.
    """

    copy: str
    base: str
    began_at: datetime
    rests: str = ""
    is_captured: bool = False
    source_epoch: int = 0


class Failover(Struct, frozen=True, kw_only=True, gc=False):
    """The decision that a VM belongs to this cluster. ``order`` is its label's value, or None.

    ``problem`` is why it did not start in its turn. ``handover`` is the departure of a planned one.
    """

    operation: str
    at: datetime
    order: int | None = None
    handover: str = ""
    # Its source has taken the VM back, and is not told again, not even after a restore.
    is_reclaimed: bool = False
    problem: str = ""


class RecoveryMember(Record, frozen=True, kw_only=True):
    """A source's VM while it is in a ``plan``, and after its ``failover``. ``also`` are the other
    plans that select it.

    ``source.operation`` is the id of its mark, and ``is_marked`` says that the source has that.
    ``vm`` is its standby VM, which has followed the description with the digest ``followed``, and
    that one's ``machine``. The source has last reported ``digest``, ``obstacle`` and ``runs``.

    ``rests`` is the state of the stopped VM that the newest copy has. The copy ``is_complete``
    while the source reports that state, and was so until ``complete_until``. ``is_broken``: its
    node lacks the newest copy. ``failures`` counts the failed attempts in a row; ``problem`` is the
    last cause. ``warnings`` tell which addresses its standby VM could not get.
    """

    plan: str
    tenant: str
    name: str
    source: Counterpart
    created_at: datetime
    also: tuple[str, ...] = ()
    is_marked: bool = False
    vm: str = ""
    followed: str = ""
    machine: str = ""
    digest: str = ""
    obstacle: str = ""
    runs: bool = False
    rests: str = ""
    is_complete: bool = False
    complete_until: datetime | None = None
    pending: PendingCopy | None = None
    is_broken: bool = False
    failures: int = 0
    problem: str = ""
    failover: Failover | None = None
    warnings: tuple[str, ...] = ()

    @property
    def lasting(self) -> RecoveryMember:
        """What still holds after a restore; the rest is asked again."""
        return RecoveryMember(
            id=self.id,
            plan=self.plan,
            tenant=self.tenant,
            name=self.name,
            source=self.source,
            created_at=self.created_at,
            is_marked=self.is_marked,
            vm=self.vm,
            runs=self.runs,
            is_broken=self.is_broken,
            failover=self.failover,
        )


class RecoverySource(Record, frozen=True, kw_only=True):
    """What the recovery site knows of a source, which was in ``epoch`` at its last answer.

    ``problem`` is why the calls since ``silent_since`` have failed. ``refusal``: its last answer
    was this refusal, so it may have no marks any more. ``answers`` counts the commits before an
    answer to it, so each changes the revision that the If-Match of a failover names.
    """

    epoch: int = 0
    silent_since: datetime | None = None
    problem: str = ""
    refusal: str = ""
    answers: int = 0


def member_id(cell: str, vm_id: str) -> str:
    return f"recovery-member-{cell}-{vm_id}"


def source_id(cell: str) -> str:
    return f"recovery-source-{cell}"
