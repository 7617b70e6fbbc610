"""Implements `novacron security-group`: firewall rules for NICs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.changes import given, naming_fields, show_changed, warn
from controlplane.cli.core.client import path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import dry_run_option
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Table
from controlplane.cli.network.firewall import change_firewall, rules_text, tell_cut_off
from sdk.views.security_group import SecurityGroupView

Rules = list[str] | None

_NONE = "none"
_PORT_LIST = re.compile(r"(\w+:)([0-9-]+(?:,[0-9-]+)+)(@.*|)")
_RULES_SHOWN_MAX = 4
_RULE_HELP = """A RULE is PROTOCOL[:PORTS][@PEER], such as tcp:80,443, udp:5000-5100 or
tcp:22@10.0.0.0/8. PROTOCOL is tcp, udp, icmp, ping, vrrp, esp or any. PEER is a subnet or, in
overlay networks, a security group; by default it is anywhere. Replies always pass."""


def _read_rules(_: click.Context, option: click.Parameter, texts: tuple[str, ...]) -> Rules:
    """Return an option's rules, one for each port of a list; None if it was not given."""
    if _NONE in texts:
        if len(set(texts)) > 1:
            raise click.BadParameter(f"{_NONE} cannot be combined with rules", param=option)
        return []
    rules: list[str] = []
    for text in texts:
        found = _PORT_LIST.fullmatch(text)
        rules += [found[1] + port + found[3] for port in found[2].split(",")] if found else [text]
    return rules or None


def _rule_option(name: str, help_text: str) -> click.Option:
    return click.Option([name], metavar="RULE", multiple=True, callback=_read_rules, help=help_text)


@click.group("security-group")
def security_group() -> None:
    """Manage security groups: firewall rules for the NICs of VMs."""


@example("Allow HTTP(S), and SSH from a subnet", "web --allow tcp:80,443 --allow tcp:22@10.0.0.0/8")
@example("Allow only the VMs of another group", "db --allow tcp:5432@web --allow-out none")
@security_group.command(
    "create",
    epilog=_RULE_HELP,
    params=[
        _rule_option("--allow", "Allow this inbound traffic; repeatable."),
        _rule_option("--allow-out", "Allow only this outbound traffic, or none.  [default: any]"),
    ],
)
@click.argument("name", metavar="SECURITY-GROUP")
@click.option("--description", help="One-line description.")
@output_option
@pass_invocation
def create_group(invocation: Invocation, /, form: str | None, **options: object) -> None:
    """Create a security group.

    Give it to a NIC with `vm nic set --group` or `vm create --group`. The NIC then drops all
    traffic that none of its groups allows.
    """
    output, body = invocation.output(form), given(**options)
    with naming_fields(body):
        answer = invocation.client.post(path_of("security-groups"), body)
    show_created(output, answer, SecurityGroupView, _summary)
    warn(invocation, answer.decode(SecurityGroupView).warnings)


@example("Open a port", "web --allow tcp:8080")
@example("Show what closing a port would cut off", "web --revoke tcp:80 --dry-run")
@example("Allow only DNS and HTTPS out", "web --replace --allow-out udp:53 --allow-out tcp:443")
@security_group.command(
    "set",
    epilog=_RULE_HELP,
    params=[
        _rule_option("--allow", "Add an inbound rule; repeatable."),
        _rule_option("--allow-out", "Add an outbound rule; repeatable."),
        _rule_option("--revoke", "Remove an inbound rule; repeatable."),
        _rule_option("--revoke-out", "Remove an outbound rule; repeatable."),
    ],
)
@click.argument("name", metavar="SECURITY-GROUP")
@click.option(
    "--replace",
    is_flag=True,
    help="Make --allow or --allow-out the whole list of its direction; none empties the list.",
)
@click.option("--description", help="One-line description.")
@dry_run_option
@output_option
@pass_invocation
def set_group(
    invocation: Invocation,
    name: str,
    allow: Rules,
    allow_out: Rules,
    revoke: Rules,
    revoke_out: Rules,
    replace: bool,
    description: str | None,
    dry_run: bool,
    form: str | None,
) -> None:
    """Add and remove rules. The change applies at once, also to running VMs.

    --dry-run names the VMs, floating IPs and load balancers that would lose traffic.
    """
    if replace and allow is None and allow_out is None:
        raise click.UsageError("--replace needs the new rules: add --allow or --allow-out")
    if [] in (revoke, revoke_out) or (not replace and [] in (allow, allow_out)):
        raise click.UsageError(f"to remove all rules, write --replace --allow[-out] {_NONE}")
    patch = given(description=description, remove=revoke, remove_out=revoke_out)
    field = "allow" if replace else "add"
    patch |= given(**{field: allow, f"{field}_out": allow_out})
    if not patch:
        raise click.UsageError("nothing to change: specify --allow, --revoke or another option")
    output, path = invocation.output(form), path_of("security-groups", name)
    with naming_fields(
        patch, add="--allow", add_out="--allow-out", remove="--revoke", remove_out="--revoke-out"
    ):
        plan, answer = change_firewall(invocation, output, path, patch, dry_run=dry_run)
    if answer is not None:
        show_changed(output, answer, SecurityGroupView, _summary)
        tell_cut_off(invocation, plan)
        warn(invocation, answer.decode(SecurityGroupView).warnings)


def _summary(group: SecurityGroupView) -> str:
    return f"inbound {rules_text(group.allow)}; outbound {rules_text(group.allow_out)}"


def _shortened(rules: Sequence[str]) -> str:
    more = len(rules) - _RULES_SHOWN_MAX
    if more <= 0 or "any" in rules:
        return rules_text(rules)
    return f"{', '.join(rules[:_RULES_SHOWN_MAX])} and {more} more"


def _table(groups: Sequence[SecurityGroupView], _: datetime) -> Table:
    rows = tuple(
        (group.name, _shortened(group.allow), _shortened(group.allow_out), str(group.vms))
        for group in groups
    )
    return Table(("NAME", "INBOUND", "OUTBOUND", "VMS"), rows)


def _fields(group: SecurityGroupView) -> list[tuple[str, str]]:
    return [
        ("Name", group.name),
        ("Id", group.id),
        ("Description", group.description or out.NOTHING),
        ("Inbound", "\n".join(group.allow) or "nothing"),
        ("Outbound", "\n".join(group.allow_out) or "nothing"),
        ("VMs", str(group.vms)),
        *(("Warning", warning) for warning in group.warnings),
    ]


add_resource_commands(
    security_group,
    "security group",
    SecurityGroupView,
    _table,
    _fields,
    delete_help="Delete security groups that no NIC and no other group refers to.",
)
