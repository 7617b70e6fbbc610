"""Implements ``novacron __complete LINE``, which lists completions of a line's last word.

The first line of output is ``words``, or ``files`` if the shell should complete a path, then a tab
and the unquoted last word. Each further line is a candidate, optionally with a tab and a summary.

click's own completion is not used: it converts values, so it would read the files and the stdin
that options name, and it imports every command to list them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click
from click.shell_completion import split_arg_string

from controlplane.cli.core.aliases import aliases_in
from controlplane.cli.core.command_tree import Level, plugin_summaries, summaries_of, walk
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.name_lookup import KINDS, find_names

# Marks the word at the cursor while the line is parsed. No real argument can contain it.
_CURSOR = "\0"
# The first argument of these commands is the name of a new object.
_CREATING = frozenset({"create", "backup target adopt", "backup vault join-token"})
# A parameter takes the kind of object that its metavar or option names, with these synonyms.
_SYNONYMS = {
    "nic": "network",
    "plan": "backup-plan",
    "provider": "identity-provider",
    "route": "alert-route",
    "sink": "event-sink",
    "source": "import-source",
    "target": "backup-target",
    "token-id": "join-token",
    "of-tenant": "tenant",
    "silence|alert": "silence",
    "vm_or_volume": "vm",
}
# By command and metavar or option, where that rule does not hold.
EXCEPTIONS = {
    "vm snapshot revert": {"name": "snapshot"},
    "vm snapshot rm": {"name": "snapshot"},
    "node approve": {"node": "admission"},
    "floating-ip create": {"network": "network"},
    "import copy": {"vm": "", "network": ""},
    "import source create": {"network": ""},
    "import source rm": {"name": "import-source"},
    "import source set": {"name": "import-source", "network": ""},
    "import source vms": {"name": "import-source"},
    "backup restore": {"volume": ""},
    "init": {"node": ""},
    "login": {"user": "", "provider": "", "service-account": ""},
    "me add-login": {"user": ""},
    "sink create": {"user": ""},
}


def print_candidates(top: click.Group, line: str, invocation: Invocation) -> None:
    """Print the completions for a command line that ends at the cursor."""
    *words, typed = split_arg_string(line.replace("\\\n", "") + _CURSOR)
    typed = typed.removesuffix(_CURSOR)
    candidates = _candidates(top, words[1:], typed, invocation)
    lines = [f"{'files' if candidates is None else 'words'}\t{typed}"]
    for word, summary in (candidates or {}).items():
        if word.startswith(typed):
            lines.append(f"{word}\t{summary}" if summary else word)
    invocation.terminal.print("\n".join(lines))


def _candidates(
    top: click.Group, words: Sequence[str], typed: str, invocation: Invocation
) -> Mapping[str, str] | None:
    """Return the words that may follow ``words``, with their summaries; None for a path."""
    option, equals, _ = typed.partition("=")
    prefix = option + equals if equals and option.startswith("--") else ""
    levels = list(walk(top, [*words, prefix + _CURSOR]))
    level = levels[-1]
    command = level.context.command
    if level.rest[1:] and level.rest[0] in plugin_summaries(command, invocation.environ):
        return None  # a plugin's arguments are unknown
    parameter = next((p for p in command.params if _CURSOR in texts_of(level, p.name)), None)
    if typed.startswith("-") and not (prefix and isinstance(parameter, click.Option)):
        return _options(level.context)
    if parameter is None:
        return _commands(command, typed, invocation) if level.rest == [_CURSOR] else {}
    if isinstance(parameter.type, click.Choice):
        return {f"{prefix}{choice}": "" for choice in parameter.type.choices}
    if parameter.type.name.lower() in {"file", "path", "directory"} or _label(parameter) == "file":
        return None
    if not (kind := kind_of(level.context, parameter)):
        return {}
    invocation.context_name = _option_value(levels, "--context")
    # A command's own --cell, as that of a grant, does not choose where it runs.
    is_own = any("--cell" in p.opts and p.expose_value for p in command.params)
    invocation.cell = _option_value(levels[:1] if is_own else levels, "--cell")
    invocation.tenant = _option_value(levels, "--tenant")
    names = find_names(invocation, kind, "".join(texts_of(level, "vm")))
    return {prefix + name: "" for name in names if name not in texts_of(level, parameter.name)}


def kind_of(context: click.Context, parameter: click.Parameter) -> str:
    """Return the kind of existing object that a parameter names; empty if it names none."""
    path = context.command_path.partition(" ")[2]
    arguments = [p for p in context.command.params if isinstance(p, click.Argument)]
    is_new = parameter in arguments[:1] and not _CREATING.isdisjoint((path, context.info_name))
    label = _label(parameter)
    kind = EXCEPTIONS.get(path, {}).get(label, "" if is_new else _SYNONYMS.get(label, label))
    return kind if kind in KINDS else ""


def _label(parameter: click.Parameter) -> str:
    """Return the first word of a parameter's metavar, or an option's name if that says more."""
    name = parameter.opts[-1].lstrip("-")
    word = (parameter.metavar or name).split()[0].strip("[].").lower()
    return name if word == "name" and isinstance(parameter, click.Option) else word


def _commands(group: click.Command, typed: str, invocation: Invocation) -> Mapping[str, str]:
    """Return a group's commands; aliases only if no command matches, to keep the list short."""
    summaries = summaries_of(group) | plugin_summaries(group, invocation.environ)
    if any(name.startswith(typed) for name in summaries):
        return summaries
    return {alias: summaries[name] for alias, name in aliases_in(summaries).items()}


def _options(context: click.Context) -> Mapping[str, str]:
    return {
        name: option.help or ""
        for option in context.command.get_params(context)
        if isinstance(option, click.Option)
        for name in (*option.opts, *option.secondary_opts)
    }


def texts_of(level: Level, name: str | None) -> list[str]:
    """Return the words that were given for a parameter."""
    value = level.values.get(name or "")
    values = value if isinstance(value, list | tuple) else [value]
    return [text for text in values if isinstance(text, str)]


def _option_value(levels: Sequence[Level], option: str) -> str | None:
    """Return the value of a global option, before or after the command."""
    texts = (
        text
        for level in levels
        for parameter in level.given
        if option in parameter.opts
        for text in texts_of(level, parameter.name)
    )
    return next(texts, None)
