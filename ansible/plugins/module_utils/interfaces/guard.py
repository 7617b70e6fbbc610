"""Decides from the API's views whether the cluster can do without a node for a while. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

View = Mapping[str, Any]
REASON = "its network is being changed"
# The level of 0.8, with which a cordon can allow fencing again.
SCHEMA_LEVEL = 7


def node_faults(cluster: View, node: View, nodes: Sequence[View]) -> Iterator[str]:
    name = node["name"]
    if cluster["schema_level"] < SCHEMA_LEVEL:
        yield "finalize the upgrade to 0.8 first (novacron cluster finalize-upgrade)"
    if node["state"] != "ready":
        yield f"it is {node['state']}, so no change could be confirmed: connect its agent first"
    if node.get("maintenance"):
        yield "a maintenance run is updating it: wait for that (novacron cluster roll)"
    for other in nodes:
        watchdog = other.get("watchdog") or {}
        depends = watchdog.get("is_armed") and name in watchdog["partners"]
        if depends and watchdog["state"] != "armed":
            yield (
                f"the watchdog of {other['name']} may reset it without this partner "
                f"({watchdog['why']}): repair or pause it (novacron node watchdog pause)"
            )


def quorum_faults(cluster: View, addresses: Collection[str]) -> Iterator[str]:
    """Guard the member at one of a machine's ``addresses``. A sole member has no alternative."""
    members = cluster["members"]
    others = [member for member in members if _host(member["endpoint"]) not in addresses]
    serving = sum(member["reachable"] and not member["problem"] for member in others)
    if len(others) < len(members) > 1 and serving <= len(members) // 2:
        yield (
            f"it hosts an etcd member, and only {serving} of {len(members)} members respond "
            "elsewhere: repair etcd first (novacron cluster members)"
        )


def used_vlans(networks: Sequence[View], uplinks: Mapping[str, str]) -> dict[str, list[int]]:
    """Return the VLANs of the cluster's networks, by bridge."""
    found: dict[str, list[int]] = {}
    for network in networks:
        bridge = uplinks.get(network.get("uplink") or "") or network.get("bridge")
        if bridge and network.get("vlan"):
            found.setdefault(bridge, []).append(network["vlan"])
    return found


def hold_for(node: View) -> dict[str, Any] | None:
    """Return what to remember of a node before its cordon; None if it needs none."""
    if node["hands_off"]:
        return None
    reason = node["cordon_reason"] if node["cordoned"] else REASON
    return {"node": node["id"], "was_cordoned": node["cordoned"], "reason": reason}


def release_for(node: View, hold: View) -> tuple[str, dict[str, Any]] | None:
    """Return the action that undoes a hold. None: somebody else has cordoned the node since."""
    is_ours = (node["id"], node["cordon_reason"]) == (hold["node"], hold["reason"])
    if not (is_ours and node["hands_off"]) or node.get("maintenance"):
        return None
    return ("cordon", {"allow_fencing": True}) if hold["was_cordoned"] else ("uncordon", {})


def _host(endpoint: str) -> str:
    return urlsplit(endpoint if "//" in endpoint else f"//{endpoint}").hostname or ""
