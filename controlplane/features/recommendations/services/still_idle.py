"""Checks an idle VM's last hours before shutdown: its recommendation does not cover them."""

from __future__ import annotations

from controlplane.features.recommendations.sizes import is_quiet
from controlplane.services.context import Context
from controlplane.telemetry.points import MINUTE_S, Points
from controlplane.telemetry.vm_days import QUARTER_MIN, usage_in
from shared.errors import StateConflict
from shared.model import Vm
from shared.records.ledger import DAY_S

# A recommendation's figures are usually some hours old, and may lack the whole last day.
LOOKBACK_S = DAY_S
MISSING_QUARTERS_MAX = 4
SAMPLE_AGE_MAX_S = 180.0
# A last sample above this is work that has just begun; a guest's timers stay below it.
ACTIVE_CPU_PERCENT = 50.0


async def check_still_idle(context: Context, vm: Vm) -> None:
    """Raise StateConflict unless figures up to now prove that a VM has stayed idle."""
    now_s = context.clock.now().timestamp()
    quarters = await context.figures.points(vm.id, now_s - LOOKBACK_S, QUARTER_MIN)
    latest = (await context.figures.latest((vm.id,))).get(vm.id)
    anyway = f"to shut it down anyway, run novacron vm shutdown {vm.name}"
    usage = usage_in(_at_least_a_minute(quarters), vm.spec.vcpus, int(now_s // DAY_S))
    if not is_quiet(usage) or (latest is not None and latest.cpu_percent > ACTIVE_CPU_PERCENT):
        raise StateConflict(f"{vm.name!r} has been busy in the last 24 hours: {anyway}")
    missing = LOOKBACK_S // (QUARTER_MIN * MINUTE_S) - usage.quarters
    if missing > MISSING_QUARTERS_MAX or latest is None or now_s - latest.at > SAMPLE_AGE_MAX_S:
        raise StateConflict(
            f"it is unknown whether {vm.name!r} is still idle, because its metrics for the last "
            f"hours are missing: retry later, or {anyway}"
        )


def _at_least_a_minute(quarters: Points) -> Points:
    """Leave out a quarter hour that has just begun: the mean of some seconds says little."""
    return quarters.where(quarters.covered_s >= MINUTE_S)
