"""Implements `novacron placement-rule`: conditions on which nodes can take which VMs."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from sdk.views.resource import PlacementRuleAnswers, PlacementRuleView


@click.group("placement-rule")
def placement_rule() -> None:
    """Manage rules that restrict where VMs are placed."""


@placement_rule.command("add")
@click.argument("name", metavar="RULE")
@click.argument("expression")
@click.option("--message", required=True, help="Message shown when the rule rejects a node.")
@output_option
@pass_invocation
def add_rule(
    invocation: Invocation, name: str, expression: str, message: str, form: str | None
) -> None:
    """Add a placement rule. A VM can be placed on a node only if the CEL EXPRESSION is true for
    that VM and node.

    For example: 'vm.tenant != "web" || node.labels.zone == "dmz"'. Rules apply only to new
    placements: no running VM is moved or stopped. A rule cannot be changed, only deleted and added
    again.
    """
    body = {"name": name, "expression": expression, "message": message}
    answer = invocation.client.post(path_of("placement-rules"), body)
    show_created(invocation.output(form), answer, PlacementRuleView, lambda seen: seen.expression)


@placement_rule.command("check")
@click.argument("expression")
@click.option("--vm", required=True, metavar="VM", help="VM to test the expression with.")
@output_option
@pass_invocation
def check_expression(invocation: Invocation, expression: str, vm: str, form: str | None) -> None:
    """Test EXPRESSION against a VM and every node. No rule is added."""
    output = invocation.output(form)
    path = path_of("placement-rules", "actions", "check")
    answer = invocation.client.post(path, {"expression": expression, "vm": vm})
    seen = answer.decode(PlacementRuleAnswers)
    allowed = [node.node_name for node in seen.nodes if node.allows]
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names(allowed)
    else:
        rows = tuple(
            (
                node.node_name,
                "allowed" if node.allows else "refused",
                f"the expression fails: {node.error}" if node.error else out.NOTHING,
            )
            for node in seen.nodes
        )
        output.table(Table(("NODE", "RESULT", "DETAIL"), rows, states=("RESULT",)))
        output.line(f"{len(allowed)} of {len(seen.nodes)} nodes could run {seen.vm_name}.")


def _table(rules: Sequence[PlacementRuleView], _: datetime) -> Table:
    rows = tuple((rule.name, rule.expression, rule.message) for rule in rules)
    return Table(("NAME", "EXPRESSION", "MESSAGE"), rows)


def _fields(seen: PlacementRuleView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Expression", seen.expression),
        ("Message", seen.message),
        ("Created", out.stamp(seen.created_at)),
    ]


add_resource_commands(
    placement_rule,
    "placement rule",
    PlacementRuleView,
    _table,
    _fields,
    delete_help="Delete placement rules.",
)
