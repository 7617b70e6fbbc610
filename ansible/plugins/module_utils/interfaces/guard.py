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


def quorum_faults(cluster: View, addresses: Collection[str], has_member: bool) -> Iterator[str]:
    """Guard the member at one of a machine's ``addresses``. A sole member has no alternative."""
    members = cluster["members"]
    others = [member for member in members if _host(member["endpoint"]) not in addresses]
    if not members or (has_member and others == members):
        yield "its etcd member, if any, cannot be identified: see novacron cluster members"
    serving = sum(member["reachable"] and not member["problem"] for member in others)
    if len(others) < len(members) > 1 and serving <= len(members) // 2:
        yield (
            f"it hosts an etcd member, and only {serving} of {len(members)} members respond "
            "elsewhere: repair etcd first (novacron cluster members)"
        )


def router_faults(node: View, routers: Sequence[View]) -> Iterator[str]:
    """A cordon alone moves no router. After a drain, only those without an alternative stay."""
    own = (node["id"], node["name"])
    active = [router for router in routers if router["gateways"] and router["gateways"][0] in own]
    if active and (not node["cordoned"] or any(router["gateways"][1:] for router in active)):
        yield f"it is the active gateway of routers: drain it (novacron node drain {node['name']})"


def vlan_faults(
    taken: Sequence[Sequence[Any]], networks: Sequence[View], uplinks: Mapping[str, str]
) -> Iterator[str]:
    """Yield the new VLANs whose tag a network expects on the bridge that would lose it."""
    for name, bridge, tag in taken:
        for network in networks:
            is_there = bridge in (network.get("bridge"), uplinks.get(network.get("uplink") or ""))
            spans = [span.split("-") for span in (network.get("trunk") or "").split(",") if span]
            is_trunked = any(int(span[0]) <= tag <= int(span[-1]) for span in spans)
            if is_there and (is_trunked or network.get("vlan") == tag):
                yield (
                    f"{name} would take VLAN {tag} away from the network {network['name']}: use "
                    f"{bridge}.{tag}"
                )


def hold_for(node: View) -> dict[str, Any] | None:
    """Return what to remember of a node before its cordon; None if it needs none."""
    if node["hands_off"]:
        return None
    return {
        "node": node["id"],
        "was_cordoned": node["cordoned"],
        "had_vms": node["allocated"]["vms"] > 0,
        "reason": node["cordon_reason"] if node["cordoned"] else REASON,
    }


def release_for(node: View, hold: View) -> tuple[str, dict[str, Any]] | None:
    """Return the action that undoes a hold. None: somebody else has cordoned the node since."""
    is_ours = (node["id"], node["cordon_reason"]) == (hold["node"], hold["reason"])
    if not (is_ours and node["hands_off"]) or node.get("maintenance"):
        return None
    # A drain keeps the reason of the cordon that it finds.
    is_drained = hold["had_vms"] and not node["allocated"]["vms"]
    stays = hold["was_cordoned"] or is_drained
    return ("cordon", {"allow_fencing": True}) if stays else ("uncordon", {})


def _host(endpoint: str) -> str:
    return urlsplit(endpoint if "//" in endpoint else f"//{endpoint}").hostname or ""
