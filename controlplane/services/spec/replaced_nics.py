"""Applies a request to the NICs of a template, a backup or a clone's original."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from shared.model import NicSpec, VmSpec
from shared.parts.live.changes import Link


def with_links(spec: VmSpec, link: Link | UnsetType) -> VmSpec:
    """Return a spec whose NICs all have a link state, if one is given."""
    if link is UNSET:
        return spec
    return replace(spec, nics=tuple(replace(nic, link=link) for nic in spec.nics))


def with_inherited_groups(
    nics: tuple[NicSpec, ...], replaced: tuple[NicSpec, ...]
) -> tuple[NicSpec, ...]:
    """Return ``nics`` with the groups of those that they replace, unless they choose a filter.

    They also keep a link that is down, and a rate limit and virtual IPs unless they have their own.
    A NIC replaces one in the same network, or else the first one that no other NIC replaces.
    """
    remaining, result = list(replaced), list(nics)
    unmatched = []
    for index, nic in enumerate(nics):
        same = next((old for old in remaining if old.network == nic.network), None)
        if same is None:
            unmatched.append(index)
        else:
            remaining.remove(same)
            result[index] = _inherit(nic, same)
    for index, old in zip(unmatched, remaining, strict=False):
        # The choice to leave a NIC unfiltered, and its virtual IPs, are for its network only.
        result[index] = _inherit(nics[index], replace(old, unfiltered=False, virtual_ips=()))
    return tuple(result)


def _inherit(nic: NicSpec, old: NicSpec) -> NicSpec:
    link = nic.link if old.link == "up" else old.link
    nic = replace(nic, link=link, mbit_per_s=nic.mbit_per_s or old.mbit_per_s)
    nic = replace(nic, virtual_ips=nic.virtual_ips or old.virtual_ips)
    if nic.groups or nic.unfiltered:
        return nic
    return replace(nic, groups=old.groups, unfiltered=old.unfiltered)
