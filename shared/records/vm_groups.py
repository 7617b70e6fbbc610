"""Records VM groups: sets of identical VMs that the leader creates, replaces and scales."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record, VmSpec
from shared.parts.membership import ReadyCheck
from shared.text.names import Labels


class GroupVersion(Struct, frozen=True, kw_only=True, gc=False):
    """What members are created from: a copy of a template, with its images pinned by id.

    ``seed`` is the id of the encrypted user data. ``proven``: a member has been ready for a while,
    and none of its overlay networks has been deleted since.
    """

    number: int
    created_at: datetime
    template: str
    spec: VmSpec
    labels: Labels = {}
    flavor: str | None = None
    seed: str | None = None
    ready: ReadyCheck = ReadyCheck()
    proven: bool = False

    @property
    def images(self) -> tuple[str, ...]:
        """The ids of the images of its disks and CD drives."""
        disks = (disk.source.image for disk in self.spec.disks if disk.source is not None)
        return (*disks, *(cdrom.image for cdrom in self.spec.cdroms if cdrom.image is not None))


class Scaling(Struct, frozen=True, kw_only=True, gc=False):
    """Autoscaling between two counts, so that ready members use ``target_cpu`` % of their vCPUs."""

    min: int
    max: int
    target_cpu: int


class GroupTimes(Struct, frozen=True, kw_only=True, gc=False):
    """``notice_s``: from a member's removal from load balancers to its shutdown.

    A new member must be ready within ``ready_within_s``, and stay so for ``settle_s`` before an old
    one goes. One that was ready is replaced when it has failed for ``replace_after_s``. Autoscaling
    ignores the CPU use of a member until it has run for ``warm_up_s``.
    """

    notice_s: int = 30
    settle_s: int = 60
    ready_within_s: int = 600
    replace_after_s: int = 600
    warm_up_s: int = 300


class GroupStatus(Struct, frozen=True, kw_only=True, gc=False):
    """``peak`` is the least count that a schedule requires now; ``cause`` explains the last change
    of the wanted count. ``problem`` says why the group cannot do what it should. ``replaced`` has
    the times at which failed members were replaced in the last hour.
    """

    peak: int = 0
    cause: str = ""
    problem: str = ""
    replaced: tuple[datetime, ...] = ()


class VmGroup(Record, frozen=True, kw_only=True):
    """The last of ``versions`` is the current one; the others are targets of a rollback.

    ``last_version`` is the highest number that was given out. ``spread`` is the node label over
    whose values new members are spread. ``old_first``: an update removes a member before it adds
    one. A group that is ``deleting`` goes with its last member; ``keeps_vms`` releases them all.
    ``epoch`` is the cluster's at its creation or confirmation; in a later one, it deletes nothing.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    count: int
    versions: tuple[GroupVersion, ...]
    last_version: int = 1
    epoch: int = 1
    spread: str = ""
    old_first: bool = False
    scaling: Scaling | None = None
    times: GroupTimes = GroupTimes()
    deleting: bool = False
    keeps_vms: bool = False
    status: GroupStatus = GroupStatus()

    @property
    def current(self) -> GroupVersion:
        return self.versions[-1]

    def version(self, number: int) -> GroupVersion:
        return next(version for version in self.versions if version.number == number)

    @property
    def wanted(self) -> int:
        """The number of members that the group should have now."""
        return max(self.count, self.status.peak)
