"""Tests that a live migration is one tree of spans across both nodes, also if its leader dies."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sdk.views.operation import OperationView
from tests.lab.cluster import Lab, LabPlan
from tests.lab.link import wait_until
from tests.lab.observers.witness import Witness
from tests.lab.scenarios.trial import CMDLINE, Trial, new_vm
from tests.otlp_receiver import Receiver, Trace

pytestmark = pytest.mark.lab

STEPS = ["admit", "precheck", "claim", "prepare", "transfer", "switch", "finalize"]
SECRET = "planted-in-the-kernel-command-line"
# Agents send spans with their samples; after a broken stream, with the second batch.
SPANS_LIMIT_S = 90.0


@pytest.fixture(scope="module")
def receiver() -> Iterator[Receiver]:
    with Receiver() as running:
        yield running


@pytest.fixture(scope="module")
def trial(receiver: Receiver, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    with Lab(LabPlan(nodes=2, replicas=2, collector=receiver.url)) as lab:
        trial = Trial(lab, Witness(tmp_path_factory.mktemp("traces") / "looks"))
        created = trial.api.create_vm(new_vm("web", disk=True, cmdline=f"{CMDLINE} {SECRET}"))
        assert trial.api.wait(created).state == "succeeded"
        yield trial
        trial.api.close()


def whole_tree(trial: Trial, receiver: Receiver, migration: OperationView) -> Trace:
    assert trial.api.wait(migration).state == "succeeded"

    def has_last_spans() -> bool:
        trace = receiver.trace(migration.trace)
        calls = [call for step in trace.named("step finalize") for call in trace.below(step)]
        return bool(trace.named("vm.migrate")) and {call.instance for call in calls} == {"n1", "n2"}

    wait_until(has_last_spans, "both nodes' spans of the last step", limit_s=SPANS_LIMIT_S)
    trace = receiver.trace(migration.trace)
    assert trace.orphans == []
    (request,) = trace.named("POST /api/v1/vms/{vm}/actions/migrate")
    print(*trace.lines(request), sep="\n")
    (operation,) = trace.named("vm.migrate")
    assert (request.parent, operation.parent) == ("", request.id)
    steps = trace.below(operation)
    assert [step.name for step in steps] == [f"step {name}" for name in STEPS]
    (transfer,) = trace.named("step transfer")
    assert "libvirt migrate" in [call.name for call in trace.below(transfer)]
    assert not any(SECRET.encode() in request.body for request in receiver.requests)
    return trace


def migrate(trial: Trial) -> OperationView:
    """Migrate with a client of its own, and so in a trace of its own."""
    api = trial.lab.api()
    try:
        return api.act("web", "migrate", {})
    finally:
        api.close()


def test_a_migration_is_one_tree_across_both_nodes(trial: Trial, receiver: Receiver) -> None:
    trace = whole_tree(trial, receiver, migrate(trial))

    (root,) = trace.roots
    assert [span.name for span in trace.below(root)] == ["commit", "vm.migrate"]


def test_a_migration_stays_one_tree_when_its_leader_is_killed(
    trial: Trial, receiver: Receiver
) -> None:
    leader = trial.leader()
    # Nothing of this migration leaves the leader before it dies.
    receiver.responds.clear()
    migration = migrate(trial)
    trial.eventually(
        lambda: trial.api.operation(migration.id),
        lambda seen: seen.phase in ("prepare", "transfer"),
        "the migration to reach its nodes",
    )
    trial.kill(leader)
    receiver.responds.set()

    trace = whole_tree(trial, receiver, migration)

    (root,) = trace.roots
    assert root.attributes["novacron.recovered_from"] == migration.id
