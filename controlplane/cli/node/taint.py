"""Implements `novacron node taint` and `untaint`, and shows taints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format
from sdk.views.node import NodeView, Taint


class TaintOption(click.ParamType[dict[str, str]]):
    """``key[=value][:refuse|avoid]``."""

    name = "key[=value][:refuse|avoid]"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, str]:
        if isinstance(value, dict):
            return value
        label, colon, effect = str(value).partition(":")
        key, equals, text = label.partition("=")
        if not key or (equals and not text) or (colon and effect not in {"refuse", "avoid"}):
            self.fail(f"{value!r} is not of the form {self.name}", param, ctx)
        return {"key": key, "value": text, "effect": effect or "refuse"}


@click.command()
@click.argument("node", metavar="NODE")
@click.argument("taint", metavar="KEY[=VALUE][:refuse|avoid]", type=TaintOption())
@output_option
@pass_invocation
def taint(invocation: Invocation, node: str, taint: dict[str, str], form: str | None) -> None:
    """Keep VMs off a node unless they tolerate its taint. Existing VMs stay.

    With refuse (the default), no new VMs are placed on the node. With avoid, they are placed there
    only if the other nodes are a worse choice.
    """
    _change(invocation, node, "taint", taint, form)


@click.command()
@click.argument("node", metavar="NODE")
@click.argument("key", metavar="KEY")
@output_option
@pass_invocation
def untaint(invocation: Invocation, node: str, key: str, form: str | None) -> None:
    """Remove a taint from a node."""
    _change(invocation, node, "untaint", {"key": key}, form)


def _change(
    invocation: Invocation, node: str, action: str, body: dict[str, str], form: str | None
) -> None:
    output = invocation.output(form)
    answer = invocation.client.post(path_of("nodes", node, "actions", action), body)
    seen = answer.decode(NodeView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([seen.name])
    elif seen.taints:
        output.line(f"{seen.name} has the taints {shown(seen.taints)}")
    else:
        output.line(f"{seen.name} has no taints")


def shown(taints: Sequence[Taint]) -> str:
    return ", ".join(map(_taint, taints)) or out.NOTHING


def _taint(taint: Taint) -> str:
    value = f"={taint.value}" if taint.value else ""
    return f"{taint.key}{value}:{taint.effect}"
