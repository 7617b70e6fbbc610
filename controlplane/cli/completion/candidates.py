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
from controlplane.cli.core.name_lookup import find_names
from controlplane.cli.core.parameter_kinds import kind_of, label_of

# Marks the word at the cursor while the line is parsed. No real argument can contain it.
_CURSOR = "\0"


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
    parameter = next((p for p in command.params if _CURSOR in level.texts(p.name)), None)
    if typed.startswith("-") and not (prefix and isinstance(parameter, click.Option)):
        return _options(level.context)
    if parameter is None:
        return _commands(command, typed, invocation) if level.rest == [_CURSOR] else {}
    if isinstance(parameter.type, click.Choice):
        return {f"{prefix}{choice}": "" for choice in parameter.type.choices}
    if (
        parameter.type.name.lower() in {"file", "path", "directory"}
        or label_of(parameter) == "file"
    ):
        return None
    if not (kind := kind_of(level.context, parameter)):
        return {}
    invocation.context_name = _option_value(levels, "--context")
    # A command's own --cell, as that of a grant, does not choose where it runs.
    is_own = any("--cell" in p.opts and p.expose_value for p in command.params)
    invocation.cell = _option_value(levels[:1] if is_own else levels, "--cell")
    invocation.tenant = _option_value(levels, "--tenant")
    names = find_names(invocation, kind, "".join(level.texts("vm")))
    return {prefix + name: "" for name in names if name not in level.texts(parameter.name)}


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


def _option_value(levels: Sequence[Level], option: str) -> str | None:
    """Return the value of a global option, before or after the command."""
    texts = (
        text
        for level in levels
        for parameter in level.given
        if option in parameter.opts
        for text in level.texts(parameter.name)
    )
    return next(texts, None)
