"""Describes what security groups allow, and what a change of them cuts off."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from controlplane.cli.core.changes import warn
from controlplane.cli.core.client import Response
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.invocation import Function, Invocation
from controlplane.cli.core.output import Format, Output
from sdk.views.security_group import CutOffView, FirewallPlan
from shared.parts.firewall import IpProtocol

_VMS_SHOWN_MAX = 10


def group_option(help_text: str) -> Callable[[Function], Function]:
    """Return ``--group``; the command receives ``groups``."""
    return click.option(
        "--group", "groups", metavar="SECURITY-GROUP", multiple=True, help=help_text
    )


def unfiltered_option(help_text: str) -> Callable[[Function], Function]:
    return click.option("--unfiltered", is_flag=True, help=help_text)


def chosen_filter(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields for ``--group`` or ``--unfiltered``, if one is given. Raises UsageError."""
    groups, unfiltered = list(options["groups"]), options["unfiltered"]
    if groups and unfiltered:
        raise click.UsageError("--group and --unfiltered are mutually exclusive")
    return {"groups": groups, "unfiltered": unfiltered} if groups or unfiltered else {}


def rules_text(rules: Sequence[str] | None) -> str:
    """Describe the rules of one direction; None stands for an unfiltered NIC."""
    if rules is None:
        return "everything (unfiltered)"
    if IpProtocol.ANY in rules:
        return "everything"
    return "only ping" if [*rules] == [IpProtocol.PING] else ", ".join(rules) or "nothing"


def opening_command(groups: Sequence[str], rule: str = "tcp:22") -> str:
    return f"novacron security-group set {groups[0]} --allow {rule}"


def closed_hint(rules: Sequence[str] | None, groups: Sequence[str]) -> str:
    """Return how to open a port if inbound rules open none, except for the NIC's own groups."""
    foreign = (rule for rule in rules or () if rule.partition("@")[2] not in groups)
    if not groups or any(rule.startswith(("tcp", "udp", "any")) for rule in foreign):
        return ""
    return f"no port is open to clients; to open one: {opening_command(groups)}"


def change_firewall(
    invocation: Invocation, output: Output, path: str, patch: Mapping[str, Any], *, dry_run: bool
) -> tuple[FirewallPlan, Response | None]:
    """Return the plan of a patch, and the answer to it; a dry run prints the plan instead."""
    answer = invocation.client.patch(path, patch, DRY_RUN)
    plan = answer.decode(FirewallPlan)
    if not dry_run:
        return plan, invocation.client.patch(path, patch)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names(sorted({vm for cut in plan.cut_off for vm in cut.vms}))
    else:
        cut_off = "\n".join(map(_cut_off_text, plan.cut_off)) or "nothing"
        rules = [("Inbound", rules_text(plan.allow)), ("Outbound", rules_text(plan.allow_out))]
        output.description([*rules, ("Would cut off", cut_off)])
    warn(invocation, _exceptions(plan))
    return plan, None


def tell_cut_off(invocation: Invocation, plan: FirewallPlan) -> None:
    for cut in plan.cut_off:
        invocation.terminal.tell(f"cut off: {_cut_off_text(cut)}")
    warn(invocation, _exceptions(plan))


def _exceptions(plan: FirewallPlan) -> list[str]:
    """Describe the traffic that continues although the change cuts it off."""
    texts = []
    if delayed := sorted({name for cut in plan.cut_off for name in cut.delayed_vms}):
        texts.append(
            f"the previous rules stay in force for {', '.join(delayed)} until the node applies "
            "changes again: see novacron doctor"
        )
    if surviving := sorted({name for cut in plan.cut_off for name in cut.surviving_vms}):
        texts.append(
            f"after a live migration, open TCP connections of {', '.join(surviving)} may survive: "
            "close them in the guest, or shut the VM down and start it"
        )
    return texts


def _cut_off_text(cut: CutOffView) -> str:
    shown = cut.vms[:_VMS_SHOWN_MAX]
    more = f" and {cut.vm_count - len(shown)} more" if cut.vm_count > len(shown) else ""
    rule = "all other traffic" if cut.rule == IpProtocol.ANY else cut.rule
    parts = [f"{rule} {'to' if cut.inbound else 'from'} {', '.join(shown)}{more}"]
    parts += [f"floating IP {address}" for address in cut.floating_ips]
    parts += [f"load balancer {name}" for name in cut.load_balancers]
    parts += [f"may block the readiness check of VM group {name}" for name in cut.readiness_checks]
    return "; ".join(parts)
