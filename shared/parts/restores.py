"""Records what the leader does not know for certain: after a restore of etcd, or about its clock.

``shared/model.py`` puts these into the records; docs/decisions/0016-backup-and-restore.md has the
reasons.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.parts.attachments import Port

# A restored history goes on above its epoch times this. An epoch is the time of its restore in
# seconds, and no second has so many entries: 28,000 puts were measured.
ENTRIES_PER_S = 100_000
# An epoch is the time of its restore, in seconds since 1970. In no second does a VM get more
# generations or requests than this (each is a commit): so all numbers of an epoch stay below the
# floor of any later one.
NUMBERS_PER_S = 1_000


class Restored(Struct, frozen=True, kw_only=True, gc=False):
    """The last restore of etcd, and the time of its backup.

    ``recovering``: until every node has reported its domains, nothing is started, bound or moved.
    ``awaits_review``: automation stops and deletes nothing until a person confirms. It is written
    at every schema level, since release 0.7 behaves the same with and without it. So is
    ``earlier``: the ``gaps`` that the backup itself had from earlier restores, and
    ``has_removed_node``: a node was removed since, with its knowledge of undeletes.
    ``as_of`` is the backup's epoch and revision, from schema level 7 on.
    """

    backup_at: datetime
    at: datetime
    recovering: bool = True
    awaits_review: bool = False
    earlier: tuple[tuple[datetime, datetime], ...] = ()
    has_removed_node: bool = False
    as_of: tuple[int, int] | None = None

    @property
    def gaps(self) -> tuple[tuple[datetime, datetime], ...]:
        """The periods whose records were lost: each from a backup to its restore."""
        return (*self.earlier, (self.backup_at, self.at))


class ClockDoubt(Struct, frozen=True, kw_only=True, gc=False):
    """The leader's clock is ``ahead_s`` ahead of the median of ``witnesses`` nodes' clocks.

    Without a witness, it has jumped by that much. The value is negative for a clock that is behind.
    """

    since: datetime
    ahead_s: int
    witnesses: int = 0

    @property
    def detail(self) -> str:
        span = f"{abs(self.ahead_s)} s"
        if self.witnesses:
            side = "ahead of" if self.ahead_s > 0 else "behind"
            return f"the leader's clock is {span} {side} the nodes' clocks"
        return (
            f"the leader's clock has jumped {'forward' if self.ahead_s > 0 else 'back'} by {span}"
        )


class Unproven(Struct, frozen=True, kw_only=True, gc=False):
    """A VM whose node is uncertain: nothing is done to it until that is resolved.

    Its node is known only from a backup, or another tool has migrated its guest. ``nodes`` may have
    it. ``why`` says why it stays unproven although all of them have reported. ``generation`` is
    the VM's in the backup.
    """

    nodes: tuple[str, ...] = ()
    why: str = ""
    generation: int | None = None


class UnrecordedVm(Struct, frozen=True, kw_only=True, gc=False):
    """A VM that a node has and the records lack, with what no other VM may be given.

    ``has_copy``: the node has a readable copy of its record; then ``security_groups`` match the
    ``ports``. Without one, the ports are read from its domain, and may lack their addresses.
    ``volumes`` are ids, and ``group_name`` is that of its VM group.
    """

    id: str
    name: str = ""
    tenant_name: str = ""
    is_running: bool = False
    has_copy: bool = False
    ports: tuple[Port, ...] = ()
    security_groups: tuple[tuple[str, ...], ...] = ()
    volumes: tuple[str, ...] = ()
    group_name: str = ""


class NodeRecovery(Struct, frozen=True, kw_only=True, gc=False):
    """``told``: the last epoch in which the node has reported all its domains.

    ``gone``: an operator has stated in this epoch that nothing runs there. ``unrecorded`` are the
    ids of VMs that have a domain or a record copy there but no record: they were made after the
    backup. ``vms`` describes them at every schema level: release 0.7 ignores the field, and the
    nodes report it again within a minute. ``has_deleted``: its copies of deleted VMs wait for the
    end of an upgrade.
    """

    told: int = 0
    gone: bool = False
    unrecorded: tuple[str, ...] = ()
    vms: tuple[UnrecordedVm, ...] = ()
    has_deleted: bool = False
