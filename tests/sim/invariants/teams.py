"""Invariants of tenants: their quotas, what they see of each other, and rights that end."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.store.freshness import LIMIT_S
from tests.sim.components.clocks import RATES
from tests.sim.observers.events import Admitted, Committed, Counted, Shown, SimEvent, Viewed
from tests.sim.observers.replay import Replay
from tests.sim.observers.team_replay import Right

# A replica measures the limit by its own clock, which may be slow.
REFUSED_AFTER_S = LIMIT_S / min(RATES)


def quota_is_kept(before: Replay, event: SimEvent) -> Iterator[str]:
    """I10: No tenant comes to use more than its quota; one that has more already gets no more.

    A VM that is recovered after a restore has used its resources all along.
    """
    if not isinstance(event, Committed) or not before.teams.tenants:
        return
    if any(getattr(entry, "action", "") == "vm.recover" for entry in event.history):
        return
    changed = {record_id: record for _, record_id, record in event.records}
    for tenant, change in before.teams.changes(event.records).items():
        used = before.teams.used.get(tenant, {})
        # One commit holds several changes: the quota may have been lowered after the others.
        quotas = (before.teams.quota(tenant), getattr(changed.get(tenant), "quota", None))
        for measure, more in change.items():
            limits = [getattr(quota, measure) for quota in quotas if quota is not None]
            now = used.get(measure, 0) + more
            if more > 0 and all(limit is not None and now > limit for limit in limits):
                yield f"{tenant} comes to use {now} {measure}, its quota is {max(limits)}"


def usage_is_a_recount(before: Replay, event: SimEvent) -> Iterator[str]:
    """I10: What a replica says of a tenant's use is what its records add up to."""
    if isinstance(event, Counted) and event.said != event.counted:
        yield f"{event.incarnation} says that {event.tenant} uses {event.said}: {event.counted}"


def tenants_are_apart(before: Replay, event: SimEvent) -> Iterator[str]:
    """I12: No answer to a tenant has another's VM."""
    if isinstance(event, Viewed):
        shown = [vm_id for vm_id, _ in event.vms]
    elif isinstance(event, Shown):
        shown = [event.vm_id]
    else:
        return
    for vm_id in shown:
        owner = before.teams.owners.get(vm_id)
        if owner not in (None, event.tenant):
            yield f"{event.tenant} is shown {vm_id} of {owner}"


def ended_rights_are_refused(before: Replay, event: SimEvent) -> Iterator[str]:
    """I12: What a user may not do any more is refused at every replica within seconds."""
    if not isinstance(event, Admitted):
        return
    ended_s = before.teams.held_until_s(Right(event.user, event.tenant, event.changes))
    if event.time_s - ended_s > REFUSED_AFTER_S:
        what = "change" if event.changes else "see"
        yield f"{event.user} may still {what} {event.tenant}, {event.time_s - ended_s:.1f} s later"
