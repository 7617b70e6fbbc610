"""Tests the tab Hardware of a node's page."""

from __future__ import annotations

from pathlib import Path

from playwright.sync_api import expect

from controlplane.commands.node.nodes import ReportInventory
from shared.model import Node
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.agent.hardware_files import HardwareFiles, sata


def test_failing_disk_is_announced_and_its_fault_accepted(
    cell: ServedWorld, open_page: Open, tmp_path: Path
) -> None:
    files, node = HardwareFiles(tmp_path), cell.world.state.named(Node, "n1")
    for pending in (2, 8):
        files.disks(sata("ZC1", pending=pending))
        report = ReportInventory(
            node_id=node.id, inventory=node.inventory, foreign_domains=(), hardware=files.read()
        )
        cell.apply(report)
    page = open_page(cell, "/nodes/n1")

    page.get_by_role("link", name="Show hardware").click()
    expect(page.get_by_text("pending sectors rose from 2 to 8")).to_be_visible()
    page.get_by_role("button", name="Accept fault").click()

    expect(page.get_by_text("New VMs avoid this node")).to_be_hidden()
    expect(page.get_by_text("pending sectors rose")).to_be_hidden()
    expect(page.get_by_role("row", name="ZC1")).to_contain_text("Unknown")
