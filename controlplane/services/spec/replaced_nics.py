"""Keeps the security groups of a template's or a backup's NICs when a request replaces them."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import NicSpec


def with_inherited_groups(
    nics: tuple[NicSpec, ...], replaced: tuple[NicSpec, ...]
) -> tuple[NicSpec, ...]:
    """Return ``nics`` with the groups of those that they replace, unless they choose a filter.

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
        # The choice to leave a NIC unfiltered was made for its network only.
        result[index] = _inherit(nics[index], replace(old, unfiltered=False))
    return tuple(result)


def _inherit(nic: NicSpec, old: NicSpec) -> NicSpec:
    if nic.groups or nic.unfiltered:
        return nic
    return replace(nic, groups=old.groups, unfiltered=old.unfiltered)
