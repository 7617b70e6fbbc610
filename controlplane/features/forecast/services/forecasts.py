"""Serves forecasts: when memory, vCPUs and pools will be full, and when to order more."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from datetime import date, timedelta
from functools import partial

from msgspec import Struct

from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.features.forecast.amounts import (
    DAYS_READ,
    Amount,
    DemandHistory,
    ForecastResource,
    Subject,
    amounts_of,
    demand_histories,
)
from controlplane.features.forecast.outlook import Outlook, Step, outlook_of
from controlplane.features.forecast.schemas import ForecastQuery, ForecastsView, ForecastView
from controlplane.features.forecast.services.cache import ForecastCache
from controlplane.features.forecast.services.cpu_use import cpu_use
from controlplane.features.forecast.services.text import notes_on, outlook_text
from controlplane.features.forecast.simulation import YEAR
from controlplane.ports.ledger import LedgerReader
from controlplane.scheduler.request import memory_needed_mib
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.scope import needs
from shared.errors import FieldError, ValidationFailed
from shared.parts.cluster.settings import ForecastSettings
from shared.parts.placement_policies import SpareNodes
from shared.parts.spec_parts import DEFAULT_POOL
from shared.records.flavors import Flavor
from shared.records.ledger import ONE_DAY, Room, seconds_of
from shared.records.pools import Pool

# A day is closed six hours after its end. From then on, all replicas have the same capacity for it.
MADE_AT = timedelta(hours=7)
# An unreachable node keeps a day open for longer, so the days are read again after this time.
READ_AGAIN_S = 3600
# Values of a label. Each takes 0.1 s, and up to a second if its dates are near.
GROUPS_MAX = 50
# With less, the range is too narrow, and the cluster is still being filled.
ALERT_DAYS_MIN = 90


class Addition(Struct, frozen=True, kw_only=True):
    """VMs that are planned for a day."""

    on: date = date.min
    memory_mib: int = 0
    vcpus: int = 0
    disk_gib: int = 0

    def step(self, subject: Subject) -> Step:
        match subject.resource:
            case ForecastResource.MEMORY:
                return Step(self.on, self.memory_mib)
            case ForecastResource.VCPUS:
                return Step(self.on, self.vcpus)
        return Step(self.on, self.disk_gib if subject.pool == DEFAULT_POOL else 0)


NO_ADDITION = Addition()


@needs(Permission.NODES_READ)
async def get_forecasts(
    context: Context, principal: Principal, query: ForecastQuery
) -> ForecastsView:
    """Return when memory, vCPUs and each pool will be full, and the CPU use so far.

    Raises Forbidden, UpgradeUnfinished, ValidationFailed with every fault, Unavailable.
    """
    require_level(context.state, STORAGE_LEVEL, "a forecast")
    capacity, by, today = (
        await context.ports[LedgerReader].current_capacity(),
        query.by or "",
        context.clock.now().date(),
    )
    flavor = context.state.named(Flavor, query.flavor or "")
    if faults := (*_label_faults(capacity, by), *_addition_faults(query, flavor, today)):
        raise ValidationFailed(faults)
    addition = _addition(query.add or 0, flavor, _day_of(query, today))
    forecasts = await forecasts_of(context, capacity, by, addition)
    made_on, lead_days = _made_on(context), _lead_days(context)
    return ForecastsView(
        made_on=made_on,
        lead_days=lead_days,
        forecasts=forecasts,
        cpu_use=await cpu_use(context, capacity, by, {forecast.group for forecast in forecasts}),
        notes=tuple(notes_on(forecasts, query, addition.on, lead_days)),
    )


def _label_faults(capacity: Room, by: str) -> Iterator[FieldError]:
    values = {node.labels[by] for node in capacity if by in node.labels}
    if by and not values:
        yield FieldError("/by", "not_found", f"no node has the label {by!r}: see novacron node ls")
    if len(values) > GROUPS_MAX:
        message = f"has {len(values)} values: choose a label with at most {GROUPS_MAX}"
        yield FieldError("/by", "out_of_range", message)


def _addition_faults(
    query: ForecastQuery, flavor: Flavor | None, today: date
) -> Iterator[FieldError]:
    if query.add is None and (query.flavor is not None or query.on is not None):
        yield FieldError("/add", "missing", "is required: the number of VMs that are planned")
    if query.flavor is None and (query.add is not None or query.on is not None):
        yield FieldError("/flavor", "missing", "is required: see novacron flavor ls")
    if query.flavor is not None and flavor is None:
        message = f"there is no flavor {query.flavor!r}: see novacron flavor ls"
        yield FieldError("/flavor", "not_found", message)
    try:
        # West of Greenwich, today may be the day before.
        if _day_of(query, today) < today - ONE_DAY:
            yield FieldError("/on", "out_of_range", f"is in the past: specify {today} or later")
    except ValueError:
        yield FieldError("/on", "bad_format", f"is not a valid date, such as {today}")


def _day_of(query: ForecastQuery, today: date) -> date:
    return today if query.on is None else date.fromisoformat(query.on)


def _addition(count: int, flavor: Flavor | None, on: date) -> Addition:
    if flavor is None:
        return NO_ADDITION
    return Addition(
        on=on,
        memory_mib=count * memory_needed_mib(flavor.memory_mib, flavor.vcpus),
        vcpus=count * flavor.vcpus,
        disk_gib=count * (flavor.root_gib or 0),
    )


def _made_on(context: Context) -> date:
    return (context.clock.now() - MADE_AT).date()


def _lead_days(context: Context) -> int:
    cluster = context.state.cluster()
    return (ForecastSettings() if cluster is None else cluster.forecast).lead_days


async def forecasts_of(
    context: Context, capacity: Room, by: str = "", addition: Addition = NO_ADDITION
) -> tuple[ForecastView, ...]:
    """Return the day's forecasts, for the limits of ``capacity``. Raises Unavailable."""
    keeps_spare = context.scheduler.spare_nodes is not SpareNodes.OFF
    pools = {pool.record.name: pool.record.limits for pool in context.state.all_of(Pool)}
    amounts = await context.offload(
        lambda: amounts_of(capacity, by, keeps_spare=keeps_spare, pool_limits=pools)
    )
    made_on, lead_days = _made_on(context), _lead_days(context)
    limits = {subject: (amount.limit, amount.used_limit) for subject, amount in amounts.items()}
    outlooks = await _outlooks(context, by, limits, addition, made_on - ONE_DAY)

    def views() -> tuple[ForecastView, ...]:
        return tuple(
            _view(each, amounts[each], outlooks[each], addition.step(each), made_on, lead_days)
            for each in sorted(amounts, key=_position)
        )

    return await context.offload(views)


def _position(subject: Subject) -> tuple[bool, str, str, Subject]:
    return subject.shared, subject.group, subject.pool, subject


async def _outlooks(
    context: Context,
    by: str,
    limits: Mapping[Subject, tuple[int, int | None]],
    addition: Addition,
    last: date,
) -> dict[Subject, Outlook]:
    cache, hour = context.ports[ForecastCache], seconds_of(context.clock.now()) // READ_AGAIN_S

    async def read() -> dict[Subject, DemandHistory]:
        first = last - (DAYS_READ - 1) * ONE_DAY
        return await context.ports[LedgerReader].read_capacities(
            first, lambda days: demand_histories(days, by, last, limits)
        )

    async def draw() -> dict[Subject, Outlook]:
        pasts = await cache.pasts.get((hour, by, frozenset(limits)), read)
        # One at a time: VMs that wait for a node are placed in the same thread.
        return {
            each: await context.offload(
                partial(outlook_of, pasts[each], limit, addition.step(each), used_limit)
            )
            for each, (limit, used_limit) in limits.items()
        }

    return await cache.outlooks.get((hour, by, frozenset(limits.items()), addition), draw)


def _view(
    subject: Subject, amount: Amount, outlook: Outlook, step: Step, made_on: date, lead_days: int
) -> ForecastView:
    is_used_up = (amount.used or 0) >= (amount.used_limit or amount.limit)
    series, is_full = outlook.series, is_used_up or amount.allocated >= amount.limit
    earliest, probable = outlook.earliest, outlook.probable
    # The futures begin with yesterday, and know nothing of the VMs that have come since.
    is_soon = step.on <= made_on + ONE_DAY
    if is_full:
        earliest = probable = made_on
    elif amount.allocated + step.amount >= amount.limit and (is_soon or not series.horizon_days):
        earliest = probable = step.on
    past = [None if math.isnan(each) else round(each) for each in series.values[-YEAR:].tolist()]
    del past[: next((n for n, each in enumerate(past) if each is not None), len(past))]
    return ForecastView(
        group=subject.group,
        resource=subject.resource,
        pool=subject.pool,
        shared=subject.shared,
        promised=amount.allocated,
        used=amount.used,
        limit=amount.limit,
        used_limit=amount.used_limit,
        spare=amount.spare,
        added=step.amount,
        is_full=is_full,
        fills_by_use=outlook.is_of_use,
        probably_full_on=probable,
        earliest_full_on=earliest,
        order_by=None if earliest is None else earliest - lead_days * ONE_DAY,
        alerts=not subject.group and outlook.grows and series.known_days >= ALERT_DAYS_MIN,
        outlook=outlook_text(earliest, probable, series.horizon_days, is_full=is_full),
        known_days=series.known_days,
        horizon_days=series.horizon_days,
        accuracy=outlook.accuracy,
        past_from=made_on - len(past) * ONE_DAY if past else None,
        past=tuple(past),
        ahead=outlook.ahead,
    )
