"""Resolves aliases of commands, such as ``list`` for ``ls``.

An alias applies in every group that has its command, unless a real command has the alias's name.
Only exact synonyms belong here: nothing is ever run by prefix or by similar spelling.
"""

from __future__ import annotations

from collections.abc import Collection

ALIASES = {
    "list": ("ls",),
    "delete": ("rm",),
    "create": ("take", "add"),
    "replication": ("standby",),
}


def aliases_in(commands: Collection[str]) -> dict[str, str]:
    """Return the command for each alias that is unused and unambiguous in a group."""
    aliases = {}
    for alias, meanings in ALIASES.items():
        targets = [name for name in meanings if name in commands]
        if len(targets) == 1 and alias not in commands:
            aliases[alias] = targets[0]
    return aliases
