"""Tests rolling updates and the cluster's shutdown in the console; the tests act for the leader."""

from __future__ import annotations

from datetime import datetime

import pytest
from msgspec import Struct
from msgspec.structs import replace
from playwright.sync_api import expect

from controlplane.commands.node.maintenance import put_mark
from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.transaction import Transaction
from controlplane.features.maintenance.commands.runs import LEADER, StartRun, fail_node
from controlplane.features.maintenance.commands.shutdown import EndShutdown, NoteProgress
from controlplane.features.maintenance.commands.stages import BeginNode
from controlplane.features.maintenance.commands.terminals import ExpireLease
from shared.model import Node
from shared.parts.cluster.maintenance import ShutdownState, UpdateStage
from shared.records.maintenance import MaintenanceRun, RunNode, RunOptions
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


class Turn(Struct):
    """Takes a node of the only run to a stage."""

    name: str
    stage: UpdateStage
    detail: str = ""

    def decide(self, transaction: Transaction) -> None:
        (run,) = transaction.all_of(MaintenanceRun)
        (node,) = (node for node in transaction.all_of(Node) if node.name == self.name)
        if self.stage is UpdateStage.FAILED:
            fail_node(transaction, node, run.id, self.detail)
            return
        if node.maintenance is None:
            put_cordon(transaction, node, LEADER, cordoned=True, reason="run")
            BeginNode(run_id=run.id, node_id=node.id, had={}).decide(transaction)
            put_mark(transaction, node.id, cordon_reason="run")
        is_evacuated = self.stage is UpdateStage.UPDATING
        put_mark(
            transaction, node.id, stage=self.stage, detail=self.detail, is_evacuated=is_evacuated
        )


class AskForReboot(Struct):
    name: str

    def decide(self, transaction: Transaction) -> None:
        (node,) = (node for node in transaction.all_of(Node) if node.name == self.name)
        transaction.put(replace(node, inventory=replace(node.inventory, needs_reboot=True)))


def only_run(cell: ServedWorld) -> MaintenanceRun:
    (stored,) = cell.call(lambda: list(cell.world.state.all_of(MaintenanceRun)))
    return stored.record


def test_run_is_started_from_its_plan_and_a_person_returns_the_node(
    cell: ServedWorld, open_page: Open
) -> None:
    cell.apply(AskForReboot("n2"))
    page = open_page(cell, "/nodes?q=state:needs-reboot")
    dialog, main = page.get_by_role("dialog"), page.get_by_role("main")
    expect(page.locator(".node-why")).to_have_text(["needs a reboot"])

    main.get_by_role("link", name="Updates").click()
    page.get_by_role("button", name="Update nodes…").click()
    expect(dialog.get_by_role("rowheader")).to_have_text(["1. n2"])
    expect(dialog).to_contain_text("novacron cluster roll --all --needs-reboot")
    dialog.get_by_role("button", name="Start").click()
    expect(main).to_contain_text("0 of 1 updated")

    cell.apply(Turn("n2", UpdateStage.EVACUATING, "the job render is still running"))
    expect(main.get_by_role("row", name="n2")).to_contain_text("the job render is still running")
    cell.apply(Turn("n2", UpdateStage.UPDATING))
    main.get_by_role("button", name="n2 is updated").click()
    expect(dialog).to_contain_text("Confirm only when its update and reboot are over.")
    dialog.get_by_role("button", name="Return the node").click()
    expect(main.get_by_role("row", name="n2")).to_contain_text("Returning")

    cell.apply(Turn("n2", UpdateStage.FAILED, "it lacks storage pool fast"))
    expect(main.get_by_role("row", name="n2")).to_contain_text("It lacks storage pool fast")
    assert barriers(page) == {}
    main.get_by_role("button", name="Resume").click()
    expect(main.get_by_role("row", name="n2")).to_contain_text("Returning")


@pytest.mark.long
def test_run_without_its_terminal_shows_the_command_and_is_cancelled(
    cell: ServedWorld, open_page: Open
) -> None:
    node = RunNode(node=cell.call(cell.world.state.node_id_by_name, "n2"), name="n2")
    options = RunOptions(has_command=True)
    cell.apply(StartRun(nodes=(node,), options=options, terminal="t" * 16, by=LEADER))
    cell.apply(Turn("n2", UpdateStage.EVACUATING))
    page = open_page(cell, "/nodes/n2")
    main = page.get_by_role("main")
    expect(main).to_contain_text("Rolling update, stage evacuating")
    expect(main.get_by_role("button", name="Uncordon")).to_be_disabled()

    main.get_by_role("link", name="Show the run").click()
    expect(main).to_contain_text("0 of 1 updated")
    expect(main).not_to_contain_text("--resume")
    cell.apply(ExpireLease(run_id=only_run(cell).id, renewals=0))
    expect(main).to_contain_text("novacron cluster roll --resume roll-1")

    main.get_by_role("button", name="Cancel run…").click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel the run").click()
    expect(main.get_by_role("heading", name="roll-1")).to_contain_text("Cancelled")


@pytest.mark.long
def test_every_page_says_that_the_cluster_is_shut_down_until_its_start(
    cell: ServedWorld, open_page: Open
) -> None:
    def since() -> datetime:
        return cell.call(cell.world.state.cluster).shutdown.since

    page = open_page(cell, "/cluster")
    dialog, main = page.get_by_role("dialog"), page.get_by_role("main")
    main.get_by_role("button", name="Shut down…").click()
    expect(dialog).to_contain_text("guests will shut down")
    dialog.get_by_label("Type shutdown to confirm").fill("shutdown")
    dialog.get_by_role("button", name="Shut down").click()
    expect(main).to_contain_text("Do not switch machines off yet.")

    page.get_by_role("navigation", name="Sections").get_by_role("link", name="Nodes").click()
    cell.apply(NoteProgress(since=since(), left_s=0, changes={"state": ShutdownState.DOWN}))
    expect(main).to_contain_text("Its machines can be switched off.")

    main.get_by_role("button", name="Start cluster…").click()
    dialog.get_by_role("button", name="Start").click()
    expect(main).to_contain_text("The cluster is starting.")
    cell.apply(EndShutdown(since=since()))
    expect(main).not_to_contain_text("The cluster is")
