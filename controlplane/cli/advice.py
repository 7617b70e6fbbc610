"""Repeats a run's ``--context``, ``--cell`` and ``--tenant`` in the commands that it suggests.

Without them, a copied command would reach an object of the same name elsewhere.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Container

# These concern the login or this machine.
_UNSCOPED = frozenset(
    {"completion", "context", "demo", "init", "login", "logout", "me", "terraform", "up"}
    | {"version", "web", "whoami"}
)
# These do the same in every tenant, unless they name a VM.
_OF_THE_CLUSTER = frozenset(
    {"alert", "cell", "cloud", "cluster", "flavor", "forecast", "identity-provider", "node"}
    | {"placement-rule", "pool", "price-list", "sink", "tenant", "user"}
)
# A command ends at the next one, or with its line or clause.
_COMMAND = re.compile(
    r"\bnovacron (?=(?P<words>(?:--(?:context|cell|tenant) \S+ |--all-\w+ )*"
    r"(?P<name>[a-z-]+)(?:(?!novacron )[^\n;,()`])*))"
)


def with_scope(text: str, commands: Container[str], *, context: str, cell: str, tenant: str) -> str:
    """Return a text whose commands have the options that they lack; empty values are left out.

    What stands in double quotes is a user's text or JSON, and stays as it is.
    """

    def complete(found: re.Match[str]) -> str:
        name, words = found["name"], set(found["words"].split())
        line = text[text.rfind("\n", 0, found.start()) + 1 : found.start()]
        if name not in commands or name in _UNSCOPED or line.count('"') % 2:
            return found[0]
        options = {"context": context, "cell": cell}
        if name not in _OF_THE_CLUSTER or words & {"--for", "--skip"}:
            options["tenant"] = tenant
        return found[0] + "".join(
            f"--{option} {shlex.quote(value)} "
            for option, value in options.items()
            if value and not words & {f"--{option}", f"--all-{option}s"}
        )

    return _COMMAND.sub(complete, text)
