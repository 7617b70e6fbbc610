"""Moves a guest to a cloud and home, and leaves nothing there."""

from __future__ import annotations

from collections.abc import Callable

from tests.lab.scenarios.cloud_cell import HOME, WEB, CloudCell


def round_trip(cell: CloudCell, checksum: str, at_cloud: Callable[[str, str], None]) -> None:
    """``at_cloud`` gets the instance's id, and what the move has printed."""
    expected = cell.guest(WEB).run(checksum)
    # moto lists the snapshots of its own images.
    before = cell.resource_ids()
    try:
        said = cell.move_out()
        instance_id = cell.api.vm(WEB).cloud.instance
        at_cloud(instance_id, said)
        cell.copy_home(instance_id)
        cell.novacron("import", "start", HOME)
        assert cell.booted(HOME).run(checksum) == expected
        cell.novacron("import", "rm", HOME, "--yes")
    finally:
        for vm in cell.api.vms():
            if vm.cloud is not None:
                cell.novacron("vm", "rm", vm.name, "--yes")
        cell.wait_until_account_has_only(before)
