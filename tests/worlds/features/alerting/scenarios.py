"""Lists series of figures with the alerts that they must raise, in replicas and in Prometheus."""

from __future__ import annotations

from controlplane.features.alerts.rules import RULES
from shared.catalog.alert_rule import AlertRule, Reduction
from shared.text.units import GIB
from tests.worlds.features.alerting.series import (
    Scenario,
    Series,
    Values,
    constant,
    leads,
    until,
)

# The labels that name the objects of rules.
NAMES = {
    "cell": "rome",
    "cloud": "amazon",
    "event_rule": "failing",
    "kind": "disk",
    "part": "ZC1",
    "counter": "sectors",
    "before": "8",
    "vm_group": "web",
    "node": "n1",
    "pool": "default",
    "name": "n1",
    "plan": "nightly",
    "resource": "memory",
    "tenant": "red",
    "standby": "db",
    "target": "main",
    "schedule": "hourly",
    "import": "web",
    "receiver": "webhook",
    "cause": "down",
    "owner": "ci",
    "key": "deploy",
    "key_id": "key-1",
    "host": "cloud.example.com",
}
# Rules whose fault shows after a while: in an hour of history, or in the moment of a change.
OWN_TESTS = {"pool_fills", "foreign_writes"}
NAMES |= {"peer": "rome", "run": "roll-1", "reason": "unreachable"}
NAMES |= {"vm_name": "web-1", "backup": "backup-1", "read_mib": "300", "usual_mib": "3"}


def series_of(rule: AlertRule, value: float) -> tuple[Series, ...]:
    """Return a series with one value for a rule, in a cell with a leader."""
    labels = {**rule.where, **{label: NAMES[label] for label in rule.by}}
    found = [Series(rule.figure, constant(value), labels)]
    if rule.whole:
        found.append(Series(rule.whole, constant(100 * GIB), labels))
    if rule.name != "no_leader":
        found.append(leads())
    return tuple(found)


def edge(rule: AlertRule, past: float) -> float:
    """Return a rule's limit, or the value that lies ``past`` it, at the end of its time."""
    limit = rule.above if rule.above is not None else -(rule.below or 0)
    value = (limit + past) * (1 if rule.above is not None else -1)
    match rule.reduction:
        case Reduction.AGE:
            return rule.for_s - value
        case Reduction.LEFT:
            return rule.for_s + value
    return value


def around(rule: AlertRule) -> dict[str, Scenario]:
    """Return the scenarios just within and just past a rule's limit."""
    alert = " ".join((rule.name, *(NAMES[label] for label in rule.by)))
    before, after = (rule.for_s - 15) / 60, rule.for_s / 60
    # A date comes nearer by a second each second, and has to be past the limit from the start.
    past = 1.0 if rule.reduction not in (Reduction.AGE, Reduction.LEFT) else rule.for_s + 1
    fires: dict[float, set[str]] = {after: {alert}} | ({before: set()} if rule.for_s else {})
    return {
        f"{rule.name} within": Scenario(
            series=series_of(rule, edge(rule, 0)), fires={after: set()}
        ),
        f"{rule.name} past": Scenario(series=series_of(rule, edge(rule, past)), fires=fires),
    }


def silent(node: str, values: Values, replica: str = "r1") -> Series:
    """Return the series that says whether a node is silent."""
    labels = {"node": node, "node_id": f"node-{node}"}
    return Series("novacron_node_silent", values, labels, replica)


def pressure(node: str, values: Values, replica: str = "r1") -> Series:
    """Return the series of a node's memory pressure, in percent."""
    labels = {"node": node, "node_id": f"node-{node}"}
    return Series("novacron_node_usage_memory_pressure_percent", values, labels, replica)


def pool(
    name: str, free_gib: float, per_hour_gib: float, since: float = 0.0, node: str = "n1"
) -> tuple[Series, ...]:
    """Return the series of a pool of 1000 GiB that fills steadily."""
    labels = {"node": node, "pool": name}

    def free(minute: float) -> float | None:
        return None if minute < since else GIB * (free_gib - per_hour_gib * (minute - since) / 60)

    return (
        Series("novacron_pool_free_bytes", free, labels),
        Series("novacron_pool_capacity_bytes", constant(1000 * GIB), labels),
    )


SCENARIOS = {
    **{
        name: scenario
        for rule in RULES
        if rule.name not in OWN_TESTS
        for name, scenario in around(rule).items()
    },
    "a replica that is behind neither raises nor hides anything": Scenario(
        series=(
            *(leads("r1"), leads("r2", constant(0))),
            *(silent("n1", constant(0), "r1"), silent("n1", constant(1), "r2")),
            *(silent("n2", constant(1), "r1"), silent("n2", constant(0), "r2")),
            silent("removed", constant(1), "r2"),
        ),
        fires={5: {"node_silent n2"}},
    ),
    "an alert goes on when another replica leads": Scenario(
        series=(
            *(leads("r1", until(5, 1)), leads("r2", lambda minute: minute >= 5.25)),
            *(silent("n1", until(5, 1), "r1"), silent("n1", constant(1), "r2")),
        ),
        fires={minute: {"node_silent n1"} for minute in (4.75, 5, 5.25, 5.5, 6, 8, 8.25, 9)},
    ),
    "alerts go on without a leader": Scenario(
        series=(
            *(leads("r1", until(5, 1, 0)), leads("r2", constant(0))),
            *(silent("n1", constant(1), "r1"), silent("n1", constant(1), "r2")),
        ),
        fires={
            5.75: {"node_silent n1"},
            6: {"no_leader", "node_silent n1"},
            9: {"no_leader", "node_silent n1"},
        },
    ),
    "without any replica, there is no leader, and old figures end": Scenario(
        series=(leads("r1", until(5, 1)), silent("n1", until(5, 1))),
        fires={
            5.75: {"node_silent n1"},
            6: {"no_leader", "node_silent n1"},
            7.75: {"no_leader", "node_silent n1"},
            8: {"no_leader"},
            30: {"no_leader"},
        },
        only_prometheus=True,
    ),
    "replicas that were never there are no leader either": Scenario(
        series=(silent("n1", constant(0)),),
        fires={0.75: set(), 1: {"no_leader"}},
        only_prometheus=True,
    ),
    "failed scrapes delay and end nothing": Scenario(
        series=(
            leads("r1", lambda minute: None if 1 <= minute < 1.75 else 1),
            silent("n1", lambda minute: None if 1 <= minute < 1.75 else 1),
        ),
        fires={1.75: set(), 2: {"node_silent n1"}, 3: {"node_silent n1"}},
    ),
    "a removed node has no alert": Scenario(
        series=(leads(), silent("n1", until(5, 1)), silent("n2", constant(0))),
        fires={7.75: {"node_silent n1"}, 8: set(), 30: set()},
    ),
    "an alert ends with its fault": Scenario(
        series=(leads(), silent("n1", until(5, 1, 0))), fires={4.75: {"node_silent n1"}, 5: set()}
    ),
    "samples count wherever they arrive": Scenario(
        series=(
            *(leads("r1"), leads("r2", constant(0)), leads("r3", constant(0))),
            pressure("n1", until(12, 40), "r2"),
            pressure("n1", lambda minute: 40 if minute >= 12 else None, "r3"),
        ),
        fires={
            4.75: set(),
            5: {"memory_pressure n1"},
            12: {"memory_pressure n1"},
            20: {"memory_pressure n1"},
        },
    ),
    "a short peak is not a lack of memory": Scenario(
        series=(leads(), pressure("n1", lambda minute: 90 if 10 <= minute < 11 else 0)),
        fires={11: set(), 15: set(), 20: set()},
    ),
    "a counter that begins again has not grown": Scenario(
        series=(leads(), Series("novacron_foreign_writes_total", until(5, 7, 0))),
        fires={6: set(), 20: set()},
    ),
    "a foreign write is seen for an hour": Scenario(
        series=(leads(), Series("novacron_foreign_writes_total", until(5, 0, 1))),
        fires={4.75: set(), 5: {"foreign_writes"}, 60: {"foreign_writes"}, 67: set()},
    ),
    "a small pool with some room is not full": Scenario(
        series=(
            leads(),
            Series("novacron_pool_free_bytes", constant(GIB), {"node": "", "pool": "tiny"}),
            Series("novacron_pool_capacity_bytes", constant(5 * GIB), {"node": "", "pool": "tiny"}),
            Series("novacron_pool_free_bytes", constant(GIB), {"node": "", "pool": "san"}),
            Series("novacron_pool_capacity_bytes", constant(50 * GIB), {"node": "", "pool": "san"}),
        ),
        fires={1: {"pool_full  san"}, 5: {"pool_full  san"}},
    ),
    "a pool fills": Scenario(
        series=(
            leads(),
            *pool("full-in-20-hours", 300, 15),
            *pool("full-in-40-hours", 300, 7.5),
            *pool("half-empty", 600, 50),
            *pool("new", 300, 100, since=100),
        ),
        fires={
            89: set(),
            90: {"pool_fills n1 full-in-20-hours"},
            150: {"pool_fills n1 full-in-20-hours"},
        },
        step_s=60,
    ),
}
