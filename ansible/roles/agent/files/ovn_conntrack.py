"""Limits each of OVN's connection tracking zones, so that no tenant can fill the node's table.

    ovn_conntrack.py DATAPATH

Each NIC has a zone, and each router and network two. Together they get half of the kernel's table;
the other half stays with the node and its other guests. Open vSwitch knows only fixed limits, and
forgets them at a restart. Most zones are idle, so this program follows their use.
"""

from __future__ import annotations

import json
import re
import socket
import sys
import time
from pathlib import Path

TABLE_SIZE = Path("/proc/sys/net/netfilter/nf_conntrack_max")
PERIOD_S = 2.0
ANSWER_LIMIT_S = 10.0
# The kernel's answer must fit into one page, with 12 bytes for each zone.
ZONES_PER_CALL = 200
_ZONE = re.compile(r"zone=(\d+),limit=(\d+),count=(\d+)")


def plan_limits(counts: dict[int, int], budget: int) -> dict[int, int]:
    """Return each zone's limit, from its number of connections.

    Half of the budget is guaranteed, in equal shares. The other half is divided among the zones
    that use over half of their share. No zone gets more than a quarter of the budget.
    """
    share = budget // 2 // max(1, len(counts))
    busy = {zone for zone, count in counts.items() if count > share // 2}
    # A zone above its limit keeps its connections, so others get that room only as these end.
    spare = budget - sum(max(share, count) for count in counts.values())
    limits = {}
    for zone, count in counts.items():
        if spare < 0:
            limit = min(share, count + (budget - sum(counts.values())) // len(counts))
        elif zone in busy:
            limit = min(max(share, count) + spare // len(busy), share + budget // 2 // len(busy))
        else:
            limit = share
        # Open vSwitch takes 0 for no limit.
        limits[zone] = max(1, min(limit, budget // 4))
    return limits


def limit_zones(datapath: str, zones: list[int], budget: int) -> None:
    """Set the limits that differ from the plan. Raises OSError."""
    present, counts = {}, {}
    for batch in _batches([str(zone) for zone in zones]):
        listed = _ask_switch("dpctl/ct-get-limits", datapath, f"zone={','.join(batch)}")
        for zone, limit, count in _ZONE.findall(listed):
            present[int(zone)], counts[int(zone)] = int(limit), int(count)
    # The userspace datapath lists a zone without a limit as zone -1, or not at all.
    limits = plan_limits({zone: counts.get(zone, 0) for zone in zones}, budget)
    changed = (zone for zone in zones if limits[zone] != present.get(zone))
    for batch in _batches([f"zone={zone},limit={limits[zone]}" for zone in changed]):
        _ask_switch("dpctl/ct-set-limits", datapath, *batch)


def list_zones() -> list[int]:
    """Return the zones that ovn-controller has assigned. Raises OSError."""
    lines = _ask(Path("/run/ovn"), "ovn-controller", "ct-zone-list").splitlines()
    return sorted({int(line.split()[-1]) for line in lines})


def main(datapath_type: str) -> None:
    datapath = f"{datapath_type}@ovs-{datapath_type}"
    zones: list[int] = []
    logged = ""
    while True:
        error = ""
        try:
            zones = list_zones()
        except OSError as failure:
            error = f"the last known zones are used: {failure}"
        try:
            if zones:
                limit_zones(datapath, zones, int(TABLE_SIZE.read_text()) // 2)
        except OSError as failure:
            error = f"the zones cannot be limited: {failure}"
        if error != logged:
            sys.stderr.write(f"{error or 'all zones are limited'}\n")
        logged = error
        time.sleep(PERIOD_S)


def _batches(words: list[str]) -> list[list[str]]:
    return [words[at : at + ZONES_PER_CALL] for at in range(0, len(words), ZONES_PER_CALL)]


def _ask_switch(command: str, *arguments: str) -> str:
    return _ask(Path("/run/openvswitch"), "ovs-vswitchd", command, *arguments)


def _ask(run_dir: Path, daemon: str, command: str, *arguments: str) -> str:
    """Do what ovs-appctl does, without starting a process. Raises OSError."""
    pid = (run_dir / f"{daemon}.pid").read_text().strip()
    with socket.socket(socket.AF_UNIX) as control:
        control.settimeout(ANSWER_LIMIT_S)
        control.connect(str(run_dir / f"{daemon}.{pid}.ctl"))
        control.sendall(json.dumps({"method": command, "params": arguments, "id": 0}).encode())
        received = b""
        while more := control.recv(65536):
            received += more
            try:
                answer = json.loads(received)
            except ValueError:
                continue  # not complete yet
            if answer["error"] is not None:
                raise OSError(f"{command}: {answer['error'].strip()}")
            return str(answer["result"])
    raise OSError(f"{daemon} has closed the connection")


if __name__ == "__main__":
    main(sys.argv[1])
