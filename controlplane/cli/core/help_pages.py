"""Renders ``--help``: usage, description, examples, then commands and options in sections."""

from __future__ import annotations

import re
from collections.abc import Mapping

import click

from controlplane.cli.core.aliases import aliases_in

_PLACEMENT = "--node-label --node-rule --tolerate --affinity --anti-affinity --policy"
_CONTAINER = "--env --env-file --entrypoint --user --workdir --stop-signal --mount"
_LIMITS = "--max-vcpus --max-memory --cpu-limit"
_VM_OPTIONS = {
    "General": "--template --os --description --label --stopped --file",
    "CPU and memory": f"--flavor --vcpus --sockets --memory {_LIMITS} --cpu --hugepages",
    "Disks and boot": "--image --disk --cdrom --boot --firmware --secure-boot --kernel --initrd "
    "--cmdline",
    "Network and devices": "--nic --group --unfiltered --link --device --tpm --hardware "
    "--hot-plug-ports --no-display",
    "Guest setup (cloud-init)": "--ssh-key --hostname --user-data --vendor-data --network-config",
    "Container image": _CONTAINER,
    "Placement": f"{_PLACEMENT} --rebalance",
    "High availability (HA)": "--on-node-loss --ha-priority --start-delay --watchdog",
    "Expiry and batch jobs": "--until --for --keep-for --once",
}
# By command below `novacron`: the headings of its page, each with its subcommands or options.
SECTIONS = {
    "novacron vm": {
        "Basics": "ls show create clone set label rm undelete purge protect unprotect",
        "Power": "start shutdown stop reboot reset pause resume",
        "Console and monitoring": "console screenshot logs guest top events",
        "Disks and devices": (
            "snapshot grow-disk limit-disk move-disk remove-disk encrypt cdrom nic reset-tpm"
        ),
        "Placement": "migrate explain reclaim",
        "Working with virsh and other tools": "export manage release locate merge",
    },
    "novacron node": {
        "Basics": "ls show top events",
        "Maintenance": "drain cordon uncordon taint untaint hardware accept-fault",
        "Add and remove": "join-token join-tokens withdraw-token admissions approve revoke rm",
        "High availability (HA) and fencing": "power watchdog fence confirm-off declare-gone",
        "Existing libvirt domains": "adopt release",
    },
    "novacron backup": {
        "Basics": "ls show run verify accept rm",
        "Get data back": "restore files get export",
        "Setup": "vault target plan",
    },
    "novacron vm create": {**_VM_OPTIONS, "Clouds and federation": "--cloud --cell-label --prefer"},
    "novacron template create": _VM_OPTIONS,
    "novacron capacity fit": _VM_OPTIONS,
    "novacron vm set": {
        "General": "--name --description --restart",
        "CPU and memory": f"--vcpus --sockets --memory {_LIMITS} --flavor --next-start "
        "--no-next-size --cpu",
        "Devices and boot": "--hardware --hot-plug-ports --tpm --secure-boot --boot --yes",
        "Container image": f"--image {_CONTAINER} --unset-env --unmount --reset-command",
        "Placement": f"{_PLACEMENT} --rebalance --no-node-labels --no-node-rules --no-tolerations "
        "--no-affinity --no-anti-affinity",
        "High availability (HA)": "--on-node-loss --ha-priority --start-delay --restart-on-crash",
        "Live migration": "--max-downtime-ms --strict-migration",
        "Expiry": "--until --for --keep-for --no-expiry",
    },
}
# The description of a longer command or option begins on the next line.
_TERM_COLUMNS_MAX = 24
Texts = Mapping[str, str]


def render_help(
    context: click.Context, examples: Texts, headings: Texts, summaries: Texts, plugins: Texts
) -> str:
    """Return the help page of a command; ``headings`` and ``summaries`` are of its subcommands."""
    command, page = context.command, context.make_formatter()
    command.format_usage(context, page)
    command.format_help_text(context, page)
    if examples:
        with page.section("Examples"):
            page.write("\n".join(_example(*example, page.width) for example in examples.items()))
    aliases = {name: f", {alias}" for alias, name in aliases_in(summaries).items()}
    commands = {name: (name + aliases.get(name, ""), text) for name, text in summaries.items()}
    options = {
        option.opts[-1]: record
        for option in command.get_params(context)
        if isinstance(option, click.Option) and (record := option.get_help_record(context))
    }
    sections = headings or SECTIONS.get(context.command_path, {})
    _write_sections(page, "Commands", commands, sections)
    _write_sections(page, "Plugins", {name: (name, path) for name, path in plugins.items()}, {})
    _write_sections(page, "Options", options, sections)
    command.format_epilog(context, page)
    return page.getvalue().rstrip("\n")


def _write_sections(
    page: click.HelpFormatter,
    noun: str,
    rows: Mapping[str, tuple[str, str]],
    sections: Mapping[str, str],
) -> None:
    """Write rows under their headings, aligned across sections; those without one come last."""
    width = min(max((len(term) for term, _ in rows.values()), default=0), _TERM_COLUMNS_MAX)
    left = {name: (term.ljust(width), text) for name, (term, text) in rows.items()}
    grouped = {
        heading: [left.pop(name) for name in names.split() if name in left]
        for heading, names in sections.items()
    }
    grouped[noun if len(left) == len(rows) else f"Other {noun.lower()}"] = list(left.values())
    for heading, section in grouped.items():
        if section:
            with page.section(heading):
                page.write_dl(section, col_max=width)


def _example(purpose: str, command: str, width: int) -> str:
    """Return an example that can be pasted into a shell: it wraps only before an option."""
    first, *options = re.split(r" (?=--)", command)
    lines = [f"  {first}"]
    for option in options:
        if len(f"{lines[-1]} {option} \\") > width:
            lines.append(f"      {option}")
        else:
            lines[-1] += f" {option}"
    return f"  # {purpose}\n" + " \\\n".join(lines) + "\n"
