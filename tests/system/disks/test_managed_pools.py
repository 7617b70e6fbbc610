"""A directory pool that the CLI creates holds real guests, and is deleted without its files."""

from __future__ import annotations

import json
import os
import signal
from typing import Any

import pytest

from controlplane.cli.core.client import path_of
from shared.model import DiskSpec
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.obeying_guest import DISK, obeying_vm
from tests.lab.layout import NODE_CONFIG_DIR, LabError
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell, succeeded
from tests.lab.state import agent_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

# Unlike the default roots, this one is private to each node of the lab.
ROOT = "/var/lib/libvirt/pools"
DIRECTORY = f"{ROOT}/my vms & more"


def get(cell: BackupCell, *path: str) -> Any:
    return json.loads(cell.api.client.get(path_of(*path)).body)


def wait_ready(cell: BackupCell, pool: str) -> None:
    wait_until(lambda: not get(cell, "pools", pool, "contents")["unchecked"], f"pool {pool}")


def allow_root(cell: BackupCell) -> None:
    for node in cell.lab.nodes:
        node.set_pool_roots([ROOT])
        config = node.inside(NODE_CONFIG_DIR) / "agent.toml"
        config.write_text(
            config.read_text().replace("\npools", f'\npool_roots = ["{ROOT}"]\npools')
        )
        os.kill(cell.lab.link.pid_of(agent_program(node.name)), signal.SIGTERM)
    wait_until(
        lambda: all(n["inventory"]["pool_roots"] == [ROOT] for n in get(cell, "nodes")["items"]),
        "the nodes to report their pool roots",
    )
    cell.lab.wait_for_nodes()


def test_pool_outlives_an_agent_restart_and_is_deleted_only_when_empty() -> None:
    with backup_cell() as cell:
        api, novacron = cell.api, Novacron(cell.lab.state())
        allow_root(cell)
        novacron("pool", "create", "fast", "--directory", DIRECTORY)
        wait_ready(cell, "fast")
        disk = DiskSpec(name=DISK, size_gib=1, pool="fast")
        succeeded(api.wait(api.create_vm(obeying_vm("db", disk))))
        guest, vm_id = cell.guest("db"), api.vm("db").id
        guest.wait_for_agent()
        guest.write(1)
        checksum, pid = guest.checksum(), qemu_pid(guest.node, vm_id)
        orphan = guest.node.inside(DIRECTORY) / "old.img"
        orphan.write_text("someone's data")

        os.kill(cell.lab.link.pid_of(agent_program(guest.node.name)), signal.SIGKILL)
        wait_ready(cell, "fast")
        novacron("vm", "snapshot", "take", "db", "before")
        assert qemu_pid(guest.node, vm_id) == pid
        novacron("vm", "migrate", "db")
        assert cell.guest("db").checksum() == checksum
        cell.back_up("db")
        novacron("vm", "clone", "db", "copy", "--stopped")
        novacron("standby", "create", "db", "--vm", "db")

        def kinds() -> list[str]:
            consumers = get(cell, "pools", "fast", "contents")["consumers"]
            return sorted(consumer["kind"] for consumer in consumers if consumer["used_bytes"])

        wait_until(lambda: kinds() == ["standby", "vm", "vm"], "the standby's copy", limit_s=300)
        contents = json.loads(novacron("pool", "show", "fast", "-o", "json"))["contents"]
        assert [file["name"] for file in contents["orphans"]] == [orphan.name]
        with pytest.raises(LabError, match=r"used by 2 VMs \(copy, db\) and 1 standby"):
            novacron("pool", "rm", "fast")

        novacron("vm", "rm", "db", "copy", "--purge", "--yes")
        wait_until(lambda: not get(cell, "pools", "fast", "contents")["consumers"], "an empty pool")
        novacron("pool", "rm", "fast")
        assert novacron("pool", "ls", "-o", "name").split() == ["default", "shared"]
        novacron("pool", "create", "renamed", "--directory", DIRECTORY)
        wait_ready(cell, "renamed")
        assert orphan.read_text() == "someone's data"
