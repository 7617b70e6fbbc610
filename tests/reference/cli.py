"""Renders docs/cli.md from the click commands of ``novacron``: their help, options and examples."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator, Sequence

import click

from controlplane.cli.core.aliases import ALIASES, aliases_in
from controlplane.cli.core.command_tree import examples_of, summaries_of
from controlplane.cli.core.errors import Exit
from controlplane.cli.main import novacron
from tests.reference.markdown import fill
from tests.source_tree import ROOT

NAME = "novacron"
# The page explains an option once if at least so many commands take it with the same meaning.
COMMON_FROM = 10
# A command with at least so many options of its own has a section for them.
LONG_FROM = 8
# A longer example stands on a line of its own, below its purpose.
EXAMPLE_COLUMNS = 92
# Commands that share at least LONG_FROM options with one of these refer to it.
MODELS = ("novacron vm create", "novacron backup plan create")

# The names and the value of an option, and its meaning, as click's help prints them.
Option = tuple[str, str]

HEAD = """\
# Command line (CLI)

`novacron` is a client of the [HTTP API](api.md). Add `-h` or `--help` to any command for its full
description.

```sh
novacron login --endpoint https://10.0.0.1:8443 --ca ca.crt --token-file admin.token
novacron vm ls
```

Sizes are binary, as in QEMU: `4G`, `4GB` and `4GiB` are the same.

With single sign-on (SSO), a user and a CI job log in like this:

```sh
novacron login --endpoint https://cloud.example.com --provider company
NOVACRON_TOKEN=$(novacron login --service-account ci --id-token-file id.jwt --print-token)
```
"""

COMPLETION = """
## Shell completion

Add the line for your shell to its startup file:

```sh
eval "$(novacron completion bash)"    # ~/.bashrc
eval "$(novacron completion zsh)"     # ~/.zshrc
novacron completion fish | source     # ~/.config/fish/config.fish
```

The Tab key then completes commands, options, and the names of VMs, nodes and other objects. Names
come from your current login, or from a `--context` and `--tenant` earlier on the line. If the
cluster does not respond within two seconds, no names are offered.

## Plugins

An unknown command `NAME` runs the program `novacron-NAME` from `PATH`, in any language:

```sh
#!/bin/sh
# Saved as ~/.local/bin/novacron-names, this is the command "names".
exec novacron vm ls -o name
```

- The plugin gets all arguments after its name unchanged, and replaces the `novacron` process: it
  receives the signals and sets the exit code.
- `NOVACRON_CONTEXT` and `NOVACRON_TENANT` name the saved login and the tenant, including
  `--context`, `--tenant` and `--all-tenants` (`*`) before the name. No token is added: call
  `novacron api`. A plugin runs with your rights, so install only plugins that you trust.
- Built-in commands and aliases win. `novacron-agent`, `novacron-controlplane` and `novacron-vault`
  are not plugins, and relative or empty entries of `PATH` are ignored.
- `novacron --help` and completion list the plugins, without running them.

## Aliases

An alias works in every group that has the command, as in `novacron vm list`.
"""

BEFORE = """
## Common options

These work before or after a command, as in `novacron vm ls --tenant web` with a
[tenant](teams.md)'s name or ID. `--version` works only before it.
"""

AFTER = """
These work after any command whose `--help` lists them:
"""

VARIABLES = """
An option that takes one value cannot be repeated.

## Progress and errors

Progress and errors go to stderr. On a terminal, a copy shows a bar and the time left. In a pipe or
log, each step and every 10% of a copy print one plain line.

```text
web-1: copying the disk  [########------------]  42%  1m 10s left
```

An error begins with its reason, followed by its [error code](problems.md). Server errors also show
the request and trace IDs to search the logs for; `-o json` includes them for every API error.

```text
error: there is no VM 'db1'. Did you mean db-1?
  code: not_found
```

## JSON output

Every command that calls the API takes `-o json`. Stdout then contains the API response, or
`{"items": [...]}` for several targets. An error is the last line of stderr: the API's
[problem](api.md#errors) with a `hint`.

A client-side error has only `code`, `detail` and `hint`, with a code such as `usage`, `auth`,
`unreachable` or `wait_timed_out`. With several targets, `failures` has the error of each `target`.

## Environment variables

A variable overrides the login in `~/.config/novacron/config.toml`.

| Variable | Meaning |
| --- | --- |
| `NOVACRON_CONTEXT` | The login to use, as `--context` does. |
| `NOVACRON_ENDPOINT` | URLs of the control-plane servers, separated by commas. |
| `NOVACRON_CA` | A file with the CA certificates that verify these servers. |
| `NOVACRON_TOKEN` | The token itself, not a file. |
| `NOVACRON_TENANT` | The tenant to work in, as `--tenant` does. |
| `NOVACRON_CELL` | The cell to work in, as `--cell` does. |
| `NOVACRON_OUTPUT` | `table`, `json` or `name`, if `--output` is omitted. |
| `NOVACRON_NODE`, `NOVACRON_NODE_ADDRESS` | Set for the commands of `cluster roll`. |
| `NOVACRON_TIMEOUT_FACTOR` | Longer timeouts on [slow machines](configuration.md#slow-machines). |
"""

EXITS = {
    Exit.OK: "Success.",
    Exit.ERROR: "Any other error.",
    Exit.USAGE: "Invalid usage: an unknown command or option, or a bad value.",
    Exit.NOT_FOUND: "The object does not exist.",
    Exit.CONFLICT: "The object's state does not allow it, or the name is taken.",
    Exit.AUTH: "No valid login, no permission, or an untrusted certificate.",
    Exit.WAIT_TIMED_OUT: "`--timeout` expired; the operation continues.",
    Exit.UNSCHEDULABLE: "No node fits, or a quota is exceeded.",
    Exit.UNREACHABLE: "The control plane is unreachable or has no leader, or a rate limit applies.",
    Exit.PARTIAL: "The command succeeded for some targets and failed for others.",
    Exit.DRIFT: "The dry run of `novacron apply` found changes.",
    Exit.INTERRUPTED: "Ctrl-C; an accepted operation continues.",
}


def render() -> str:
    """Return the whole page. Raises ValueError for an undocumented variable."""
    _check_variables()
    top = click.Context(novacron, info_name=NAME)
    page = _Page(top)
    links = ", ".join(f"[{each.info_name}](#{_anchor(each.command_path)})" for each in _groups(top))
    lines = [HEAD, fill(f"**Groups**: {links}; and [single commands](#single-commands).")]
    lines += [COMPLETION, "| Alias | Command |", "| --- | --- |"]
    lines += [f"| `{alias}` | `{'`, `'.join(names)}` |" for alias, names in ALIASES.items()]
    lines += [BEFORE, *map(_item, _options(top)), AFTER, *map(_item, page.common), VARIABLES]
    lines += ["## Exit codes\n", "| Code | Meaning |", "| --- | --- |"]
    lines += [f"| {code.value} | {EXITS[code]} |" for code in Exit]
    lines += ["", "## Single commands\n", *page.commands(top)]
    for group in _groups(top):
        lines += page.group(group)
    return "\n".join(lines).rstrip() + "\n"


class _Page:
    """Writes the entries of all commands, and explains only once what many of them take."""

    def __init__(self, top: click.Context) -> None:
        self._options = {each.command_path: _options(each) for each in all_commands(top)}
        takers: dict[Option, list[str]] = {}
        for path, options in self._options.items():
            for option in options:
                takers.setdefault(option, []).append(path)
        self.common = [option for option, paths in takers.items() if len(paths) >= COMMON_FROM]

    def group(self, group: click.Context) -> Iterator[str]:
        """Yield the section of a group, and those of the groups in it."""
        yield _heading(group.command_path)
        yield fill(_help(group)) + "\n"
        yield from self.commands(group)
        for inner in _groups(group):
            yield from self.group(inner)

    def commands(self, group: click.Context) -> Iterator[str]:
        """Yield the list of a group's commands, then a section for each with many options."""
        sections: list[str] = []
        for context in _subcommands(group):
            path = context.command_path
            if path not in self._options:
                continue
            usage = " ".join(
                [path.removeprefix(f"{NAME} "), *context.command.collect_usage_pieces(context)[1:]]
            )
            entry = f"- **`{usage}`**: {_help(context)}"
            if len(self._own(path)) < LONG_FROM:
                yield fill(entry, "  ")
                yield from (textwrap.indent(item, "  ") for item in self._details(context))
            else:
                yield fill(f"{entry} [Options](#{_anchor(path)})", "  ")
                sections += [_heading(path), *self._details(context), ""]
        yield ""
        yield from sections

    def _details(self, context: click.Context) -> Iterator[str]:
        """Yield items for a command's examples, its own options and those of its model."""
        path = context.command_path
        for purpose, example in examples_of(context):
            separator = " " if len(purpose + example) <= EXAMPLE_COLUMNS else "\n  "
            yield f"- {purpose}:{separator}`{example}`"
        yield from map(_item, self._own(path))
        if model := self._model(path):
            taken = {names for names, _ in self._options[path]}
            others = [names for names, _ in self._own(model) if names not in taken]
            without = f" without {', '.join(f'`{each.split()[0]}`' for each in others)}"
            link = f"[`{model.removeprefix(f'{NAME} ')}`](#{_anchor(model)})"
            yield fill(f"- The options of {link}{without * bool(others)}.", "  ")

    def _own(self, path: str) -> list[Option]:
        """Return the options that only the command's own entry explains."""
        model = self._model(path)
        elsewhere = {*self.common, *(self._options[model] if model else ())}
        return [option for option in self._options[path] if option not in elsewhere]

    def _model(self, path: str) -> str | None:
        options = set(self._options[path]).difference(self.common)
        for model in MODELS:
            if model != path and len(options.intersection(self._options[model])) >= LONG_FROM:
                return model
        return None


def _subcommands(context: click.Context) -> Iterator[click.Context]:
    group = context.command
    assert isinstance(group, click.Group), "only groups have commands"
    for name in summaries_of(group):
        command = group.get_command(context, name)
        assert command is not None, "the group lists it"
        yield click.Context(command, parent=context, info_name=name)


def _groups(context: click.Context) -> list[click.Context]:
    return [each for each in _subcommands(context) if isinstance(each.command, click.Group)]


def all_commands(context: click.Context) -> Iterator[click.Context]:
    """Yield all commands below a group, also those of groups in it."""
    for inner in _subcommands(context):
        if isinstance(inner.command, click.Group):
            yield from all_commands(inner)
        else:
            yield inner


def _options(context: click.Context) -> list[Option]:
    return [
        record
        for parameter in context.command.get_params(context)
        if isinstance(parameter, click.Option)
        and "--help" not in parameter.opts
        and (record := parameter.get_help_record(context))
    ]


def _item(option: Option) -> str:
    names, meaning = option
    # click puts a default in parentheses if it is a text and no value.
    meaning = re.sub(r"\[default: \((.+?)\)", r"[default: \1", " ".join(meaning.split()))
    return fill(f"- `{names.replace(' RANGE', '')}`: {meaning}", "  ")


def _help(context: click.Context) -> str:
    """Return the first paragraph of a command's help, where warnings of lost data have to be."""
    return " ".join(inspect.cleandoc(context.command.help or "").partition("\n\n")[0].split())


def _heading(path: str) -> str:
    return f"{'#' * len(path.split())} {path}\n"


def _anchor(path: str) -> str:
    return path.replace(" ", "-")


def _check_variables() -> None:
    source = "".join(path.read_text() for path in (ROOT / "controlplane" / "cli").rglob("*.py"))
    read = set(re.findall(r"NOVACRON_[A-Z]+", source))
    if odd := read ^ set(re.findall(r"NOVACRON_[A-Z]+", VARIABLES)):
        raise ValueError(f"the table of variables and controlplane/cli differ: {sorted(odd)}")


def find_command(words: Sequence[str]) -> tuple[click.Context, list[str]]:
    """Return the command that words call, and its arguments. Raises UsageError.

    The command is a group if the words end with its name.
    """
    context, rest = click.Context(novacron, info_name=NAME), list(words)
    while isinstance(context.command, click.Group):
        # Options of a group come before the name of its command.
        _, rest, _ = context.command.make_parser(context).parse_args(rest)
        if not rest:
            break
        word = rest.pop(0)
        name = aliases_in(context.command.list_commands(context)).get(word, word)
        command = context.command.get_command(context, name)
        if command is None:
            raise click.UsageError(f"there is no command {name!r}")
        context = click.Context(command, parent=context, info_name=name)
    return context, rest
