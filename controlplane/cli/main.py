"""Runs the `novacron` command: lists its sub-commands and turns errors into exit codes.

A sub-command's module is imported when the sub-command runs: start-up stays short, and `--help`
imports none. Nothing here may import gRPC, an HTTP framework or cryptography. Every run ends in
`run`, which prints errors to stderr and returns the exit code.
"""

from __future__ import annotations

import importlib
import json
import os
import random
import sys
from collections.abc import Mapping, Sequence

import click
from click.exceptions import NoArgsIsHelpError

from controlplane.cli.core.errors import CliError, Exit, WrongUsage
from controlplane.cli.core.global_options import add_global_options, scan_arguments
from controlplane.cli.core.invocation import (
    Invocation,
    choose_all_tenants,
    choose_context,
    choose_tenant,
)
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.terminal import Terminal
from shared.errors import FieldErrors, NovacronError
from shared.runtime import timeouts
from shared.version import VERSION

# name: (module, its click command, one line of help)
COMMANDS: dict[str, tuple[str, str, str]] = {
    "up": ("cluster.up", "up", "Run a whole cell on this machine."),
    "init": ("cluster.init", "init", "Create a cell's CAs, certificates and first admin token."),
    "login": ("identity.login", "login", "Log in with a password, a provider or a token."),
    "logout": ("identity.logout", "logout", "End a user's session and delete the saved token."),
    "web": ("identity.web", "web", "Print a link that logs a browser in to the web console."),
    "whoami": ("identity.whoami", "whoami", "Show your account, tenant and roles."),
    "context": ("identity.contexts", "context", "List, choose and delete saved logins."),
    "me": ("identity.me", "me", "Change how you log in, and end your sessions."),
    "user": ("identity.user", "user", "Create users, and give them roles."),
    "service-account": (
        "identity.service_account",
        "service_account",
        "Create accounts for programs, and give them roles.",
    ),
    "api-key": (
        "identity.api_key",
        "api_key",
        "Create and delete API keys, the tokens of programs.",
    ),
    "identity-provider": (
        "identity.provider",
        "identity_provider",
        "Let people and programs log in with accounts from elsewhere.",
    ),
    "tenant": ("identity.tenant", "tenant", "Create tenants, and limit what they use."),
    "audit": ("identity.audit", "audit", "Show who changed what, and check the records."),
    "status": (
        "cluster.status",
        "status",
        "Show VMs, nodes, the room for more and problems on one screen.",
    ),
    "capacity": (
        "resources.capacity",
        "capacity",
        "Show the room for VMs, also after the loss of nodes.",
    ),
    "cost": ("costs.cost", "cost", "Show what tenants and VMs have held and cost in a month."),
    "forecast": ("forecast.commands", "forecast", "Show when the cluster will be full."),
    "vm": ("vm.commands", "vm", "Create, move and inspect virtual machines."),
    "node": ("node.commands", "node", "Add, drain and inspect the nodes that run VMs."),
    "image": ("resources.image", "image", "Import, upload and delete disk images."),
    "volume": ("resources.volume", "volume", "Create volumes and attach them to VMs."),
    "network": ("resources.network", "network", "Create and delete networks for VMs."),
    "ssh-key": ("resources.ssh_key", "ssh_key", "Add and delete SSH public keys for VMs."),
    "flavor": ("resources.flavor", "flavor", "Create and delete flavors, the sizes of VMs."),
    "template": ("resources.template", "template", "Create and delete templates for VMs."),
    "placement-rule": (
        "resources.placement_rule",
        "placement_rule",
        "Set conditions on which nodes can take which VMs.",
    ),
    "price-list": (
        "costs.price_list",
        "price_list",
        "Set the prices of VMs and volumes, from a month on.",
    ),
    "backup": ("backup.commands", "backup", "Back VMs up, and bring them back."),
    "import": ("imports.commands", "imports", "Move VMs in from Proxmox VE, libvirt or files."),
    "standby": ("resources.standby", "standby", "Keep recent copies of VMs on other nodes."),
    "migration": ("vm.migration", "migration", "List, inspect and cancel live migrations."),
    "op": ("cluster.operations", "op", "List, await and cancel operations."),
    "cluster": ("cluster.commands", "cluster", "Inspect, back up and upgrade the control plane."),
    "recommendation": (
        "recommendations.commands",
        "recommendation",
        "See which VMs and volumes hold more, or less, than they need.",
    ),
    "alert": ("alert.commands", "alert", "Show what is wrong, and silence alerts."),
    "webhook": ("webhooks.webhook", "webhook", "Send events to other programs and to chats."),
    "sink": ("webhooks.sink", "sink", "Send events and audit records to syslog or NATS."),
    "events": ("cluster.events", "events", "Show past events, or follow new ones."),
    "doctor": ("cluster.doctor", "doctor", "Find problems in the cell and suggest remedies."),
    "top": ("cluster.top", "top", "Show how much CPU, memory and I/O nodes and VMs use."),
    "explain": ("vm.explain", "explain", "Explain a VM's placement (same as vm explain)."),
    "api": ("api", "api", "Send one API request and print the response."),
    "version": ("version", "version", "Print the version of this command."),
}


class LazyGroup(click.Group):
    """Lists commands by name and imports a command's module when it is first used."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, attribute, _ = COMMANDS[cmd_name]
        command = getattr(importlib.import_module(f"controlplane.cli.{module}"), attribute)
        assert isinstance(command, click.Command), "the table names click commands"
        add_global_options(command, cmd_name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, line) for name, (_, _, line) in COMMANDS.items()])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--context",
    metavar="NAME",
    expose_value=False,
    callback=choose_context,
    help="Use this saved login.",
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
    help="Let lists show the objects of all tenants.",
)
@click.version_option(VERSION, "-V", "--version", message="%(prog)s %(version)s")
def novacron() -> None:
    """Turn a rack of KVM nodes into one machine.

    --context, --tenant and --all-tenants also work after the command.

    Exit codes: 0 success, 1 error, 2 wrong usage, 3 not found, 4 conflict, 5 authentication,
    6 timeout (the operation continues), 7 no node fits, 8 no replica answers or leads, 9 failed
    for some of several targets.
    """


def main() -> None:
    """Run the command line of this process."""
    sys.exit(run(sys.argv[1:], os.environ, Terminal(), random.SystemRandom()))


def run(
    arguments: Sequence[str], environ: Mapping[str, str], terminal: Terminal, rng: random.Random
) -> int:
    """Run one command line, print its errors to stderr and return the exit code."""
    invocation = Invocation(environ, terminal, rng)
    try:
        _check_encoding(arguments)
        scan_arguments(novacron, arguments, invocation)
        if timeouts.read_factor(environ) is None:
            raise click.UsageError(f"NOVACRON_TIMEOUT_FACTOR {timeouts.EXPECTED}")
        status = novacron.main(
            list(arguments), prog_name="novacron", standalone_mode=False, obj=invocation
        )
        # click returns the status of an Exit instead of raising it.
        return status if isinstance(status, int) else Exit.OK
    except click.ClickException as error:
        if isinstance(error, click.NoSuchCommand):
            # Imported only here: it loads difflib.
            from controlplane.cli.core.suggestions import with_suggestion

            error = with_suggestion(error)
        if invocation.error_format == Format.JSON and not isinstance(error, NoArgsIsHelpError):
            return _report(invocation, WrongUsage(error.format_message()))
        error.show(file=terminal.err)
        return Exit.USAGE
    except CliError as error:
        invocation.add_tenant_hint(error)
        return _report(invocation, error)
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


def _check_encoding(arguments: Sequence[str]) -> None:
    """Raise UsageError for an argument that is not valid in the terminal's encoding."""
    for argument in arguments:
        if any("\ud800" <= character <= "\udfff" for character in argument):
            shown = argument.encode("utf-8", "replace").decode()
            raise click.UsageError(
                f"{shown!r} is not valid in this terminal's encoding "
                f"({sys.getfilesystemencoding()}): use UTF-8 (LC_ALL=C.UTF-8)"
            )


def _report(invocation: Invocation, error: CliError) -> Exit:
    """Print an error to stderr and return its exit code.

    JSON is one line, so that a script finds it after lines of progress.
    """
    if invocation.error_format == Format.JSON:
        invocation.terminal.tell(json.dumps(error.document()))
    else:
        for line in "\n".join(error.lines()).splitlines():
            invocation.terminal.tell(printable(line))
    return error.exit_with()


def _describe(error: NovacronError) -> str:
    if isinstance(error, FieldErrors):
        fields = (f"  {e.pointer}: {e.message} ({e.code})" for e in error.errors)
        return "\n".join((error.summary, *fields))
    return str(error)


if __name__ == "__main__":
    main()
