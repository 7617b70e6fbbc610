"""Creates images and templates from a VM, for `image create` and `template create`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import click

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import Invocation, combined, wait_options
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.exports.clear_data import allow_clear_option, send_confirmed
from sdk.views.operation import OperationView
from sdk.views.resource import CapturePlan

_FLAGS = ("clean", "replace", "share_identity", "allow_clear")
# The names under which a command receives ``capture_options``.
CAPTURE_OPTIONS = (*_FLAGS, "dry_run", "no_wait", "timeout")

capture_options = combined(
    click.option(
        "--clean",
        is_flag=True,
        help="Remove the machine ID, SSH keys and cloud-init data in a temporary clone of the VM; "
        "needs cloud-init in the guest.",
    ),
    click.option(
        "--replace", is_flag=True, help="Take over names in use; existing VMs keep their build."
    ),
    click.option(
        "--share-identity",
        is_flag=True,
        help="Confirm that other tenants may get the VM's identity and secrets, without --clean.",
    ),
    allow_clear_option,
    dry_run_option,
    wait_options,
)


def capture(
    invocation: Invocation,
    kind: str,
    vm: str,
    order: Mapping[str, str | None],
    options: Mapping[str, Any],
) -> None:
    """Create an image or a template, as ``kind`` says; ``order`` has its name and own fields."""
    name, output = str(order["name"]), invocation.output(options["form"])
    path = path_of("vms", vm, "actions", f"create-{kind}")
    body: dict[str, object] = {flag: True for flag in _FLAGS if options[flag]}
    body |= {field: value for field, value in order.items() if value is not None}
    if options["dry_run"]:
        send = partial(invocation.client.post, path, query=DRY_RUN)
        answer = send_confirmed(invocation, send, body, may_ask=False)
        plan = answer.decode(CapturePlan)
        if output.form is Format.JSON:
            output.json(answer.body)
        elif output.form is Format.NAME:
            output.names([name])
        else:
            images = f", with the images {', '.join(plan.images)}" if kind == "template" else ""
            for line in (f"{kind} {name} would be created from {vm}{images}", *plan.notes):
                output.line(printable(line))
        return

    def submit(_: str) -> Response:
        return send_confirmed(invocation, partial(invocation.client.post, path), body)

    def done(_: str, operation: OperationView) -> None:
        usage = f"novacron vm create NAME --{kind} {name}"
        output.line(name if output.form is Format.NAME else f"{name} created from {vm}: {usage}")

    waiting = Waiting.begin(
        invocation.terminal, no_wait=options["no_wait"], timeout=options["timeout"]
    )
    run_operations(invocation, output, (name,), submit, done, waiting)
