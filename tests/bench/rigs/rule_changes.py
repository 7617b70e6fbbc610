"""Measures how long a new rule of a security group takes to reach every node, among 1,000 NICs.

Ours counts from before the API request, so with etcd's commit, until all nodes have installed the
write that has the rule. The baseline is ``ovn-nbctl --wait=hv acl-add`` with the same row, in the
same databases. The two take turns. All NICs are in the group, and belong to paused guests.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from contextlib import ExitStack, closing
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.core.client import path_of
from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.central import NORTH_SOCKET
from controlplane.features.ovn.north import DATABASE
from shared.model import NICS_MAX, NicSpec, Power
from tests.bench.result import BenchResult, at_most, figure
from tests.lab.cluster import Lab
from tests.lab.commands import run as run_command
from tests.lab.faults.ovn_faults import files_of, kill_databases
from tests.lab.scenarios.ovn_cell import NETWORK, PLAN, OvnCell
from tests.lab.scenarios.trial import new_vm

NICS = 1_000
TURNS = 9
RATIO_MAX = 1.5
CREATED_AT_ONCE = 5
GROUP = "web"
LIMIT_S = 120.0
# Between two measurements, so that each begins with idle programs.
PAUSE_S = 1.0
# For nodes to connect again, and to compute their flows.
RESTART_S = 15.0


class NorthWatch:
    """Follows the ACLs, and the numbers of the last write and of the last that all nodes have."""

    def __init__(self) -> None:
        self.matches: dict[str, str] = {}
        self._numbers = {"nb_cfg": 0, "hv_cfg": 0}
        self._changed = asyncio.Event()

    def take_in(self, updates: ovsdb.Updates) -> None:
        for uuid, change in updates.get("ACL", {}).items():
            self.matches.pop(uuid, None)
            if "new" in change:
                self.matches[uuid] = change["new"]["match"]
        for change in updates.get("NB_Global", {}).values():
            self._numbers = change["new"]
        self._changed.set()

    def match_of(self, port: int) -> str:
        return next((text for text in self.matches.values() if text.endswith(f"== {port}")), "")

    async def until_installed(self, port: int, *, present: bool) -> None:
        async with asyncio.timeout(LIMIT_S):
            while bool(self.match_of(port)) != present:
                await self._next()
            number = self._numbers["nb_cfg"]
            while self._numbers["hv_cfg"] < number:
                await self._next()

    async def _next(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def run() -> list[BenchResult]:
    plan = replace(PLAN, replicas=1, cpus=64, memory_mib=16384)
    with Lab(plan) as lab, closing(OvnCell(lab)) as cell:
        cell.novacron("network", "create", NETWORK, "--overlay", "--subnet", "10.0.0.0/21")
        cell.novacron("security-group", "create", GROUP, "--allow", "tcp:443")
        _create_nics(cell)
        # Five minutes after each start of the databases, the leader looks for rows that it has not
        # written, such as the baseline's. The turns end before that.
        with ExitStack() as undo:
            kill_databases(lab, cell.settle(), undo)
        time.sleep(RESTART_S)
        cell.settle()
        turns = asyncio.run(_measure(cell, files_of(lab.replicas[0]) / NORTH_SOCKET))
    ours, bare = map(statistics.median, zip(*turns, strict=True))
    return [
        figure("networks.rule_change.median", ours * 1000, "ms"),
        figure("networks.rule_change.nbctl_median", bare * 1000, "ms"),
        at_most("networks.rule_change", ours / bare, "× ovn-nbctl", RATIO_MAX),
    ]


def _create_nics(cell: OvnCell) -> None:
    nics = (NicSpec(network=NETWORK, groups=(GROUP,)),) * NICS_MAX
    bodies = [new_vm(f"vm-{number}") for number in range(NICS // NICS_MAX)]
    bodies = [
        replace(body, spec=replace(body.spec, nics=nics, power=Power.PAUSED, memory_mib=64))
        for body in bodies
    ]
    for start in range(0, len(bodies), CREATED_AT_ONCE):
        cell.create(*bodies[start : start + CREATED_AT_ONCE])


async def _measure(cell: OvnCell, socket: Path) -> list[tuple[float, float]]:
    """Return the seconds of ours and of ovn-nbctl in each turn."""
    watch, turns = NorthWatch(), []
    north = ovsdb.Connection("north", *await asyncio.open_unix_connection(socket))
    columns = {"ACL": ("match",), "NB_Global": ("nb_cfg", "hv_cfg")}
    await north.monitor(DATABASE, columns, watch.take_in)
    (groups,) = await north.transact(DATABASE, [ovsdb.select("Port_Group", "name", "ports")])
    (group,) = groups["rows"]
    assert len(ovsdb.uuids(group["ports"])) == NICS

    async def change(field: str, port: int) -> float:
        await asyncio.sleep(PAUSE_S)
        began_s, body = time.monotonic(), {field: [f"tcp:{port}"]}
        await asyncio.to_thread(cell.api.client.patch, path_of("security-groups", GROUP), body)
        await watch.until_installed(port, present=field == "add")
        return time.monotonic() - began_s

    async def nbctl(*words: str) -> float:
        await asyncio.sleep(PAUSE_S)
        began_s, options = time.monotonic(), (f"--db=unix:{socket}", "--type=port-group")
        await asyncio.to_thread(run_command, "ovn-nbctl", *options, *words)
        return time.monotonic() - began_s

    for port in range(1000, 1000 + TURNS):
        ours_s = await change("add", port)
        row = (group["name"], "to-lport", "1002", watch.match_of(port))
        await change("remove", port)
        turns.append((ours_s, await nbctl("--wait=hv", "acl-add", *row, "allow-related")))
        await nbctl("acl-del", *row)
        # ovn-nbctl has used the leader's next number, which would count as installed at once.
        await change("add", 1)
        await change("remove", 1)
    await north.close()
    return turns
