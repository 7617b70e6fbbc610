"""Renders docs/cli.md from the click commands of ``novacron``: their help, options and examples."""

from __future__ import annotations

import inspect
import re
import shlex
import textwrap
from collections.abc import Iterator, Sequence

import click

from controlplane.cli.core.errors import Exit
from controlplane.cli.main import novacron
from tests.reference.markdown import fill
from tests.source_tree import ROOT

NAME = "novacron"
# The page explains an option once if at least so many commands take it with the same meaning.
COMMON_FROM = 10
# A command with at least so many options of its own has a section for them.
LONG_FROM = 8
# Commands that share at least LONG_FROM options with one of these refer to it.
MODELS = ("novacron vm create", "novacron backup plan create")

# The names and the value of an option, and its meaning, as click's help prints them.
Option = tuple[str, str]

HEAD = """\
# Command line

`novacron` is a client of the [HTTP API](api.md). After a command, `-h` or `--help` says more than
this page.

```sh
novacron login --endpoint https://10.0.0.1:8443 --ca ca.crt --token-file admin.token
novacron vm ls
```

With an identity provider, a person and a job of a CI system log in like this:

```sh
novacron login --endpoint https://cloud.example.com --provider company
NOVACRON_TOKEN=$(novacron login --service-account ci --id-token-file id.jwt --print-token)
```
"""

BEFORE = """
## Common options

Before or after a command, as in `novacron vm ls --tenant web` with a [tenant](teams.md)'s name or
ID; `--version` only before it:
"""

AFTER = """
After a command, where its `--help` lists them:
"""

VARIABLES = """
An option that takes one value is refused if it is given twice.

## JSON output

Every command that calls the API takes `-o json`. Stdout then has the API's response, or
`{"items": [...]}` for several targets. An error is the last line of stderr: the API's
[problem](api.md#errors) with a `hint`.

An error that is not the API's has only `code`, `detail` and `hint`; its code is `usage`, `auth`,
`unreachable`, `wait_timed_out` or the like. With several targets, `failures` has the error of each
`target`.

## Environment variables

A variable overrides the login in `~/.config/novacron/config.toml`.

| Variable | Meaning |
| --- | --- |
| `NOVACRON_CONTEXT` | The login to use, as `--context` does. |
| `NOVACRON_ENDPOINT` | URLs of replicas, separated by commas. |
| `NOVACRON_CA` | A file with the CA certificates that the replicas' certificates need. |
| `NOVACRON_TOKEN` | The token itself, not a file. |
| `NOVACRON_TENANT` | The tenant to work in, as `--tenant` does. |
| `NOVACRON_OUTPUT` | `table`, `json` or `name`, if `--output` is left out. |
| `NOVACRON_TIMEOUT_FACTOR` | Longer waits on [slow machines](configuration.md#slow-machines). |
"""

EXITS = {
    Exit.OK: "Success.",
    Exit.ERROR: "Any other error.",
    Exit.USAGE: "Wrong usage: an unknown command or option, or a bad value.",
    Exit.NOT_FOUND: "The object does not exist.",
    Exit.CONFLICT: "The object's state does not allow it, or the name is taken.",
    Exit.AUTH: "No valid login, no permission, or an untrusted certificate.",
    Exit.WAIT_TIMED_OUT: "`--timeout` has passed; the operation goes on.",
    Exit.UNSCHEDULABLE: "No node fits, or a quota is used up.",
    Exit.UNREACHABLE: "No replica answers, none leads, or the account stays over its limit.",
    Exit.PARTIAL: "The command succeeded for some targets and failed for others.",
    Exit.INTERRUPTED: "Ctrl-C; an accepted operation goes on.",
}

EXAMPLES = (
    "novacron login --provider company",
    "novacron me add-login company",
    "novacron user create ada --login company:00u1ab2c",
    "novacron user grant ada operator --in web",
    "novacron service-account trust ci github --claim repository=acme/infra --in web",
    "novacron identity-provider create office --ldap ldaps://dc1.corp.test --base DC=corp,DC=test",
    "novacron identity-provider set company --client-secret-file secret",
    "novacron identity-provider grant company ops operator --in web",
    "novacron tenant quota web --set vms=10 --set memory=64GiB",
    "novacron api-key create deploy --service-account ci --in web --ttl 90d",
    "novacron vm create web-1 --image debian-13 --vcpus 2 --memory 2GiB --nic prod --ssh-key ops",
    "novacron vm ls --label tier=web --watch",
    "novacron vm label web-1 web-2 tier=web owner-",
    "novacron vm set web-1 --vcpus 4 --memory 8GiB",
    "novacron vm grow-disk web-1 root 40GiB",
    "novacron vm move-disk web-1 root --pool fast --dry-run",
    "novacron vm move-disk --from-pool old --pool fast --mib-per-s 50",
    "novacron vm migrate web-1 --to n2",
    "novacron node drain n1 --reason 'new memory'",
    "novacron cluster rebalance --copy-disks --dry-run",
    "novacron node join-token --node n4 >token",
    "novacron network create prod --bridge br0 --vlan 20",
    "novacron flavor create m.large --vcpus 2 --memory 4GiB --root 20GiB",
    "novacron template create web --flavor m.large --image debian-13 --nic prod",
    "novacron api GET 'vms?limit=2'",
)


def render() -> str:
    """Return the whole page. Raises ValueError for a variable or an example that does not fit."""
    _check_variables()
    top = click.Context(novacron, info_name=NAME)
    page = _Page(top)
    links = ", ".join(f"[{each.info_name}](#{_anchor(each.command_path)})" for each in _groups(top))
    lines = [HEAD, fill(f"**Groups**: {links}; and [single commands](#single-commands).")]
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
        # The test of all documented commands refuses a wrong one.
        self._examples = {
            find_command(shlex.split(example)[1:])[0].command_path: example for example in EXAMPLES
        }
        self._options = {each.command_path: _options(each) for each in _commands(top)}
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
                yield from (textwrap.indent(item, "  ") for item in self._details(path))
            else:
                yield fill(f"{entry} [Options](#{_anchor(path)})", "  ")
                sections += [_heading(path), *self._details(path), ""]
        yield ""
        yield from sections

    def _details(self, path: str) -> Iterator[str]:
        """Yield items for a command's example, its own options and those of its model."""
        if example := self._examples.get(path):
            yield f"- `{example}`"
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
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None, "the group lists it"
        yield click.Context(command, parent=context, info_name=name)


def _groups(context: click.Context) -> list[click.Context]:
    return [each for each in _subcommands(context) if isinstance(each.command, click.Group)]


def _commands(context: click.Context) -> Iterator[click.Context]:
    """Yield all commands below a group, also those of groups in it."""
    for inner in _subcommands(context):
        if isinstance(inner.command, click.Group):
            yield from _commands(inner)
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
        name = rest.pop(0)
        command = context.command.get_command(context, name)
        if command is None:
            raise click.UsageError(f"there is no command {name!r}")
        context = click.Context(command, parent=context, info_name=name)
    return context, rest
