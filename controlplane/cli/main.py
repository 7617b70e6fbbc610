"""Runs the `novacron` command: lists its sub-commands and turns errors into exit codes.

A sub-command's module is imported when the sub-command runs: start-up stays short, and `--help`
imports none. Nothing here may import gRPC, an HTTP framework or cryptography. Every run ends in
`run`, which prints errors to stderr and returns the exit code.
"""

from __future__ import annotations

import json
import os
import random
import sys
from collections.abc import Mapping, Sequence

import click
from click.exceptions import NoArgsIsHelpError

from controlplane.cli.core.command_tree import PROGRAM, LazyGroup, walk
from controlplane.cli.core.context import EVERY_TENANT
from controlplane.cli.core.errors import ApiProblem, CliError, Exit, Several, WrongUsage
from controlplane.cli.core.global_options import refuse_repeats
from controlplane.cli.core.invocation import (
    Invocation,
    choose_all_cells,
    choose_all_tenants,
    choose_cell,
    choose_context,
    choose_tenant,
)
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.terminal import Terminal
from sdk.errors import ClientError
from sdk.transport import ALL_CELLS
from shared.errors import FieldErrors, NovacronError
from shared.runtime import timeouts
from shared.version import VERSION

# By heading of the help, then by name: the command's module, and its summary.
COMMANDS: dict[str, dict[str, tuple[str, str]]] = {
    "VMs": {
        "vm": ("vm.commands", "Create, run, migrate and inspect virtual machines."),
        "vm-group": ("resources.vm_group", "Run identical VMs that heal, update and scale."),
        "schedule": ("resources.schedule", "Shut down, start and snapshot VMs on time."),
        "migration": ("vm.migration", "List, inspect and cancel live migrations."),
        "explain": ("vm.explain", "Explain a VM's placement (same as vm explain)."),
    },
    "Nodes and storage": {
        "node": ("node.commands", "Add, drain, fence and inspect nodes."),
        "pool": ("resources.pool", "Manage storage pools: directories and Ceph RBD."),
        "volume": ("resources.volume", "Create volumes and attach them to VMs."),
    },
    "Networks": {
        "network": ("network.commands", "Create, change and delete networks for VMs."),
        "security-group": ("network.security_group", "Manage firewall rules of VMs."),
        "router": ("network.router", "Connect overlay networks to the outside (SNAT)."),
        "floating-ip": ("network.floating_ip", "Give VMs public addresses."),
        "load-balancer": (
            "network.load_balancer",
            "Spread connections over VMs, or forward a port.",
        ),
    },
    "Images and templates": {
        "image": ("resources.image", "Upload, import and delete disk and ISO images."),
        "template": ("resources.template", "Create and delete VM templates."),
        "flavor": ("resources.flavor", "Create and delete flavors (predefined VM sizes)."),
        "ssh-key": ("resources.ssh_key", "Add and delete SSH public keys for VMs."),
    },
    "Protect": {
        "backup": ("backup.commands", "Back up and restore VMs, and schedule backups."),
        "standby": ("resources.standby", "Replicate local disks to other nodes."),
        "recovery": ("recovery.commands", "Replicate VMs to a second site, and fail over."),
    },
    "Monitor": {
        "status": ("cluster.status", "Show an overview of the cluster."),
        "top": ("cluster.top", "Show CPU, memory and I/O use of nodes and VMs."),
        "doctor": ("cluster.doctor", "Find problems in the cluster and suggest fixes."),
        "alert": ("alert.commands", "List, silence and route alerts."),
        "events": ("cluster.events", "Show past events, or follow new ones."),
        "op": ("cluster.operations", "List, wait for and cancel operations (tasks)."),
    },
    "Plan": {
        "capacity": ("resources.capacity", "Show free capacity, also after node failures."),
        "placement-rule": ("resources.placement_rule", "Restrict which nodes can run which VMs."),
        "forecast": ("forecast.commands", "Show when the cluster will be full."),
        "recommendation": (
            "recommendations.commands",
            "Find oversized, undersized and unused resources.",
        ),
        "cost": ("costs.cost", "Show monthly usage and costs of tenants and VMs."),
        "price-list": ("costs.price_list", "Set the prices of VMs and volumes."),
    },
    "Policies": {
        "admission-rule": ("policies.admission_rule", "Set conditions that VMs must meet."),
        "violations": ("policies.violations", "List VMs that violate admission rules."),
        "event-rule": ("policies.event_rule", "React to events automatically."),
    },
    "Manage": {
        "cluster": ("cluster.commands", "Configure, rebalance, back up and upgrade the cluster."),
        "cell": ("identity.cell", "Join clusters into a federation, and list its cells."),
        "peer": ("peers.commands", "Migrate VMs from another cluster."),
        "cloud": ("cloud.commands", "Connect accounts at AWS and OpenStack."),
        "import": ("imports.commands", "Import VMs from Proxmox VE, libvirt or files."),
        "webhook": ("webhooks.webhook", "Send events to HTTP endpoints and chat services."),
        "sink": ("webhooks.sink", "Send events and audit records to syslog or NATS."),
        "apply": ("apply.command", "Make the cluster match YAML, JSON or TOML files."),
        "api": ("api", "Send one API request and print the response."),
        "graphql": ("reports.commands", "Run a read-only GraphQL query for a report."),
    },
    "Set up": {
        "demo": ("cluster.demo", "Run a simulated sample cluster to try NovaCron."),
        "up": ("cluster.up", "Run a single-node cluster on this machine."),
        "init": ("cluster.init", "Create a new cluster's certificates and admin token."),
        "terraform": ("terraform.commands", "Install the Terraform and OpenTofu provider."),
        "kubernetes": ("kubernetes.commands", "Run the controller for a Kubernetes cluster."),
        "completion": ("completion.scripts", "Print a shell completion script."),
        "version": ("version", "Print the version of this command."),
    },
    "Your login": {
        "login": ("identity.login", "Log in with a password, single sign-on or a token."),
        "logout": ("identity.logout", "Log out and delete the saved token."),
        "web": ("identity.web", "Print a login link for the web console."),
        "whoami": ("identity.whoami", "Show your account, tenant and roles."),
        "context": ("identity.contexts", "List, select and delete saved logins."),
        "me": ("identity.me", "Manage your password, two-factor setup and sessions."),
    },
    "Accounts": {
        "user": ("identity.user", "Manage users and their roles."),
        "tenant": ("identity.tenant", "Manage tenants and their quotas."),
        "service-account": (
            "identity.service_account",
            "Manage accounts for scripts and automation.",
        ),
        "api-key": ("identity.api_key", "Create and delete API keys."),
        "identity-provider": (
            "identity.provider",
            "Set up single sign-on (SSO) with OIDC or LDAP.",
        ),
        "audit": ("identity.audit", "Show, export and verify the audit log."),
    },
}
# What the scripts of `novacron completion` call.
COMPLETE = "__complete"
_EPILOG = """--context, --cell, --all-cells, --tenant and --all-tenants also work after the command.

Exit codes: 0 success, 1 error, 2 invalid usage, 3 not found, 4 conflict, 5 authentication,
6 timeout (the operation continues), 7 no node fits, 8 control plane unavailable, 9 some of several
targets failed, 10 the dry run of apply found changes.
"""


@click.group(
    cls=LazyGroup,
    sections=COMMANDS,
    epilog=_EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--context",
    metavar="NAME",
    expose_value=False,
    callback=choose_context,
    help="Use this saved login.",
)
@click.option(
    "--cell",
    metavar="NAME",
    expose_value=False,
    callback=choose_cell,
    help="Work in this cell of a federation, through its hub.",
)
@click.option(
    "--all-cells",
    is_flag=True,
    expose_value=False,
    callback=choose_all_cells,
    help="List, find or place VMs in all cells of a federation.",
)
@click.option(
    "--tenant",
    metavar="NAME",
    expose_value=False,
    callback=choose_tenant,
    help="Work in this tenant.",
)
@click.option(
    "--all-tenants",
    is_flag=True,
    expose_value=False,
    callback=choose_all_tenants,
    help="List the objects of all tenants.",
)
@click.version_option(VERSION, "-V", "--version", message="%(prog)s %(version)s")
def novacron() -> None:
    """Manage KVM virtual machines on a NovaCron cluster.

    Add --help to any command for its options and examples.
    """


def main() -> None:
    """Run the command line of this process."""
    sys.exit(run(sys.argv[1:], os.environ, Terminal(), random.SystemRandom()))


def run(
    arguments: Sequence[str], environ: Mapping[str, str], terminal: Terminal, rng: random.Random
) -> int:
    """Run one command line, print its errors to stderr and return the exit code."""
    invocation = Invocation(environ, terminal, rng)
    terminal.advise = lambda text: _with_scope(text, invocation)
    try:
        return _run_command(arguments, invocation)
    except NoArgsIsHelpError as error:
        error.show(file=terminal.err)
        return Exit.USAGE
    except click.ClickException as error:
        return _report(invocation, _usage_error(error))
    except CliError as error:
        return _report(invocation, error)
    except ClientError as error:
        return _report(invocation, invocation.explain(error))
    except NovacronError as error:
        return _report(invocation, CliError(_describe(error)))
    except (KeyboardInterrupt, click.Abort):
        terminal.tell("interrupted")
        return Exit.INTERRUPTED
    except BrokenPipeError:
        terminal.abandon_stdout()
        return Exit.ERROR
    except OSError as error:
        return _report(invocation, CliError(str(error)))
    finally:
        invocation.close()


def _with_scope(text: str, invocation: Invocation) -> str:
    context = invocation.context_name or ""
    cell = "" if invocation.chosen_cell == ALL_CELLS else invocation.chosen_cell
    chosen = invocation.tenant or invocation.environ.get("NOVACRON_TENANT", "")
    tenant = "" if invocation.every_tenant or chosen == EVERY_TENANT else chosen
    if not (context or cell or tenant) or PROGRAM not in text:
        return text
    from controlplane.cli.advice import with_scope

    return with_scope(text, novacron.table, context=context, cell=cell, tenant=tenant)


def _run_command(arguments: Sequence[str], invocation: Invocation) -> int:
    _run_if_plugin(arguments, invocation)
    _check_encoding(arguments)
    if arguments and arguments[0] == COMPLETE:
        from controlplane.cli.completion.candidates import print_candidates

        print_candidates(novacron, " ".join(arguments[1:]), invocation)
        return Exit.OK
    words = _scan(arguments, invocation)
    if timeouts.read_factor(invocation.environ) is None:
        raise click.UsageError(f"NOVACRON_TIMEOUT_FACTOR {timeouts.EXPECTED}")
    try:
        status = novacron.main(words, prog_name=PROGRAM, standalone_mode=False, obj=invocation)
    except (ApiProblem, Several) as error:
        invocation.add_tenant_hint(error)
        invocation.name_older_release(error)
        if invocation.error_format != Format.JSON:
            from controlplane.cli.core.suggestions import suggest_names

            suggest_names(invocation, error)
        raise
    # click returns the status of an Exit instead of raising it.
    return status if isinstance(status, int) else Exit.OK


def _run_if_plugin(arguments: Sequence[str], invocation: Invocation) -> None:
    """Run the plugin that a command line names; return only if it names none."""
    top = next(walk(novacron, arguments))
    asks_for_help = any(option.is_eager for option in top.given)
    if not top.rest or top.rest[0] in (*novacron.table, COMPLETE) or asks_for_help:
        return
    from controlplane.cli.core.plugins import find_plugins, run_plugin

    name, *rest = top.rest
    if program := find_plugins(invocation.environ, novacron.table).get(name):
        refuse_repeats(top.context, top.given)
        # This applies the options before the name.
        novacron.make_context(PROGRAM, [*arguments[: len(arguments) - len(rest)]], obj=invocation)
        run_plugin(program, rest, invocation)


def _scan(arguments: Sequence[str], invocation: Invocation) -> list[str]:
    """Return the arguments with aliases resolved, and note the format for errors.

    Raises UsageError for a repeated option; click reports all other errors when it runs.
    """
    words = list(arguments)
    for level in walk(novacron, arguments):
        if level.start:
            words[level.start - 1] = str(level.context.info_name)
        if any("--output" in parameter.opts for parameter in level.given):
            invocation.error_format = level.values.get("form")
        refuse_repeats(level.context, level.given)
    if any("/" in word for word in words):
        from controlplane.cli.cell_prefixes import without_cell_prefixes

        return without_cell_prefixes(level, words, invocation)
    return words


def _usage_error(error: click.ClickException) -> WrongUsage:
    if isinstance(error, click.NoSuchCommand):
        from controlplane.cli.core.suggestions import suggest_command

        error = suggest_command(error)
    context = error.ctx if isinstance(error, click.UsageError) else None
    hint = f"{context.command_path} --help" if context else ""
    return WrongUsage(error.format_message(), hint)


def _check_encoding(arguments: Sequence[str]) -> None:
    """Raise UsageError for an argument that is not valid in the terminal's encoding."""
    for argument in arguments:
        if any("\ud800" <= character <= "\udfff" for character in argument):
            if _is_file_name(argument, arguments):
                continue
            shown = argument.encode("utf-8", "replace").decode()
            if any(word.startswith("--env") for word in arguments) and "=" in shown:
                shown = shown.partition("=")[0] + "=…"  # The value may be a password.
            raise click.UsageError(
                f"{shown!r} is not valid in this terminal's encoding "
                f"({sys.getfilesystemencoding()}): use UTF-8 (LC_ALL=C.UTF-8)"
            )


def _is_file_name(argument: str, arguments: Sequence[str]) -> bool:
    """Return whether a word is only a path in a backup, or its copy's: these may have any bytes."""
    *_, level = walk(novacron, arguments)
    if "backup_path" not in level.values:
        return False
    paths = ("backup_path", "to", *(["backup"] if level.texts("vm") else []))
    uses = sum(level.texts(name).count(argument.removeprefix("--to=")) for name in paths)
    return uses >= arguments.count(argument)


def _report(invocation: Invocation, error: CliError) -> Exit:
    """Print an error to stderr and return its exit code.

    JSON is one line, so that a script finds it after lines of progress.
    """
    if invocation.error_format == Format.JSON:
        invocation.terminal.tell(json.dumps(error.document()))
    else:
        for line in "\n".join(error.lines()).splitlines():
            invocation.terminal.tell(printable(line.expandtabs(4)))
    return error.exit_with()


def _describe(error: NovacronError) -> str:
    if isinstance(error, FieldErrors):
        fields = (f"  {e.pointer}: {e.message} ({e.code})" for e in error.errors)
        return "\n".join((error.summary, *fields))
    return str(error)


if __name__ == "__main__":
    main()
