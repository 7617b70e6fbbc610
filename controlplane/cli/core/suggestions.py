"""Suggests the nearest command or object for a name that does not exist."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from difflib import SequenceMatcher, get_close_matches

import click
from msgspec.structs import replace

from controlplane.cli.core.aliases import ALIASES, aliases_in
from controlplane.cli.core.errors import ApiProblem, CliError, Several
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.name_lookup import KINDS, find_names

# Words of other tools. They are only suggested, since virsh's destroy is Proxmox VE's stop.
_OTHER_WORDS = {
    **ALIASES,
    "add": ("create", "join-token"),
    "destroy": ("stop", "rm"),
    "remove": ("rm",),
    "restart": ("reboot",),
    "rollback": ("revert", "back"),
}
_MISSING = re.compile(
    r"(?:there is|'(?P<vm>[^']+)' has) no (?P<kind>[A-Za-z ]+) '(?P<name>[^']+)'(?:: see .*)?"
)
SIMILARITY_MIN = 0.7
NAMES_MAX = 3
# Each failed target is compared with every name, of which there may be 100,000.
TARGETS_MAX = 5


def suggest_command(error: click.NoSuchCommand) -> click.UsageError:
    """Return the error with the nearest command of the same group, if one is near."""
    group, context = error.cmd, error.ctx
    assert isinstance(group, click.Group), "only a group looks for commands"
    assert context is not None, "a group names its context"
    names, given = group.list_commands(context), error.command_name
    if given in _OTHER_WORDS:
        # The nearest spelling may do something else: release is near delete.
        near = [name for name in _OTHER_WORDS[given] if name in names]
    else:
        swapped = [name for name in names if sorted(name) == sorted(given)]
        near = swapped or get_close_matches(given, [*names, *aliases_in(names)], n=1)
    suggestion = f" Did you mean {' or '.join(map(repr, near))}?" if near else ""
    return click.UsageError(f"{error.message}{suggestion}", context)


def suggest_names(invocation: Invocation, error: CliError) -> None:
    """Add the nearest names to the messages in which the API reports a missing object."""
    names_of = functools.cache(functools.partial(find_names, invocation))

    def extended(message: str) -> str:
        missing = _MISSING.fullmatch(message)
        if missing is None or (kind := missing["kind"].lower().replace(" ", "-")) not in KINDS:
            return message
        near = nearest_names(missing["name"], names_of(kind, missing["vm"] or ""))
        reason = message[: missing.end("name") + 1]
        return f"{reason}. Did you mean {' or '.join(near)}?" if near else message

    failures = error.failures if isinstance(error, Several) else [("", error)]
    for _, failure in failures[:TARGETS_MAX]:
        if isinstance(failure, ApiProblem):
            problem = failure.problem
            fields = (replace(field, message=extended(field.message)) for field in problem.errors)
            failure.problem = replace(problem, detail=extended(problem.detail), errors=(*fields,))


def nearest_names(given: str, names: Sequence[str]) -> list[str]:
    """Return the most similar names; none if so many are equally near that any would be a guess."""
    if given in names:
        return []
    near = get_close_matches(given.lower(), names, NAMES_MAX + 1, SIMILARITY_MIN)
    scores = {name: SequenceMatcher(None, name, given.lower()).ratio() for name in near}
    best = sorted(name for name in near if scores[name] == scores[near[0]])
    return best if len(best) <= NAMES_MAX else []
