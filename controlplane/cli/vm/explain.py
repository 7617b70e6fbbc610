"""Implements `novacron vm explain`, and prints placement plans."""

from __future__ import annotations

import click

from controlplane.cli.cloud.views import show_comparison
from controlplane.cli.cloud.vms import creation_command
from controlplane.cli.core.capacity_moves import describe_capacity_moves
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import NOTHING, Format, Output, Table, printable
from controlplane.cli.vm.standby_copies import copies_of, explain_copies
from controlplane.cli.vm.state import describe_failed, node_of, start_order_wait
from sdk.views.plan import CandidateView, PlacementView
from sdk.views.vm import VmView
from shared.derived.vm_properties import HELD_BACK, HELD_UP, ON_ITS_NODE
from shared.errors import MemoryUnloadable, TpmStateMissing
from shared.parts.encryption.disk_keys import DiskInClear, KeyMissing

_BLOCKS_STARTS = (TpmStateMissing.code, MemoryUnloadable.code, KeyMissing.code, DiskInClear.code)

# The code of the reason against all nodes but the VM's own.
BOUND = "bound_elsewhere"


@click.command()
@click.argument("name", metavar="VM")
@output_option
@pass_invocation
def explain(invocation: Invocation, name: str, form: str | None) -> None:
    """Explain which nodes can run a VM, and why the others cannot."""
    output = invocation.output(form)
    answer = invocation.client.get(path_of("vms", name, "placement"))
    plan = answer.decode(PlacementView)
    if output.form is not Format.TABLE:
        show_plan(output, answer.body, plan, name)
        return
    seen = invocation.client.get_as(VmView, path_of("vms", name))
    for noted in seen.status.conditions:
        if noted.type == ON_ITS_NODE and not noted.status:
            locate = f"novacron vm locate {seen.name} NODE"
            output.line(f"{seen.name} starts nowhere: {noted.message} ({locate})")
            return
    where = f" on {node_of(seen)}" if node_of(seen) else ""
    # The other nodes are refused because the VM has this one, whether or not it could move there.
    stays = bool(where) and plan.node == seen.status.node and BOUND in plan.refusals
    fitting = sum(candidate.fits for candidate in plan.candidates)
    # Without candidates the caller may not see nodes, or there are none; ``show_plan`` tells which.
    count = f": {fitting} of {len(plan.candidates)} nodes can run it" if plan.candidates else ""
    # Releases before 0.5 have no policies.
    policy = f", and the policy {plan.policy} chooses among them" if plan.policy and fitting else ""
    if stays:
        output.line(f"{seen.name} is {seen.status.phase}{where}, and stays there until it is moved")
        output.line(f"Where it could move: novacron vm migrate {name} --dry-run")
    else:
        output.line(f"{seen.name} is {seen.status.phase}{where}{count}{policy}")
    if wait := start_order_wait(seen):
        output.line(f"{wait[0].upper()}{wait[1:]}")
        if "cluster start" not in wait:
            output.line(f"To start it now: novacron vm start {name}")
    if loss := seen.status.node_loss:
        output.line(f"{loss[0].upper()}{loss[1:]}")
    if (fault := seen.status.fault) is not None and fault.code in _BLOCKS_STARTS:
        output.line(f"It cannot start: {fault.detail}")
    for held in (noted for noted in seen.status.conditions if noted.reason == HELD_UP):
        output.line(printable(f"It is waiting: {held.message}"))
    for failed in seen.status.failed_on:
        output.line(f"Node {describe_failed(failed)}")
    for line in at_odds(plan, seen, name):
        output.line(line)
    if plan.candidates or not stays:
        show_plan(output, answer.body, plan, name)
    if plan.fits_after is not None:
        output.line(describe_capacity_moves(seen.name, plan.fits_after, name))
    show_comparison(output, refusal_summary(plan), plan.price, plan.clouds)
    for offer in (offer for offer in plan.clouds if not offer.reasons):
        output.line(f"To create a VM like it at {offer.cloud}, add its cloud-init data to:")
        output.line(f"  {creation_command(seen, offer.cloud)}")
    if seen.status.node is None and plan.node is not None:
        held_back = [c.message for c in seen.status.conditions if c.reason == HELD_BACK]
        node = plan.node_name or plan.node
        output.line(
            f"It fits on {node}, but is waiting: {held_back[0]}"
            if held_back
            else f"It would be placed on {node} now."
        )
    if seen.spec.disks:
        explain_copies(output, seen, copies_of(invocation, seen.id), name)


def at_odds(plan: PlacementView, vm: VmView, reference: str) -> list[str]:
    """Return by which of its rules a VM should run elsewhere, and how it gets there.

    ``reference`` is what the user called the VM: an id can be of another tenant or cell.
    """
    if not plan.at_odds:
        return []
    why = "; ".join(reason.message for reason in plan.at_odds)
    return [
        f"{vm.name} stays on {node_of(vm)}, although this violates its placement rules: {why}",
        f"To move it: novacron vm migrate {reference} "
        "(add --with-group to move its affinity group)",
    ]


def show_plan(output: Output, body: bytes, plan: PlacementView, name: str) -> None:
    """Print a plan in the requested format; the name format prints the chosen node."""
    if output.form is Format.JSON:
        output.json(body)
    elif output.form is Format.NAME:
        output.names([plan.node_name or plan.node] if plan.node else [])
    elif plan.candidates:
        output.table(_plan_table(plan))
    elif plan.node is not None:
        output.line(f"The best node for {name} is {plan.node_name or plan.node}.")
    elif plan.refusals:
        output.line(f"No node can run {name}: {refusal_summary(plan)}.")
    else:
        output.line(f"There are no nodes that could run {name}.")


def refusal_summary(plan: PlacementView) -> str:
    """Return the number of nodes refused for each reason, the most frequent first."""
    counted = sorted(plan.refusals.items(), key=lambda item: (-item[1], item[0]))
    return ", ".join(f"{count} {_words(code)}" for code, count in counted) or "there are no nodes"


def _plan_table(plan: PlacementView) -> Table:
    ordered = sorted(plan.candidates, key=lambda c: (not c.fits, -(c.score or 0.0), c.node_name))
    rows = tuple(
        (
            each.node_name or each.node,
            "fits" if each.fits else ", ".join(_words(r.code) for r in each.reasons) or "refused",
            f"{each.score:.3f}" if each.fits and each.score is not None else NOTHING,
            _detail(each, plan),
        )
        for each in ordered
    )
    return Table(("NODE", "RESULT", "SCORE", "DETAIL"), rows, states=("RESULT",))


def _detail(candidate: CandidateView, plan: PlacementView) -> str:
    if not candidate.fits:
        return "; ".join(r.message for r in candidate.reasons if r.message) or NOTHING
    scores = ", ".join(f"{_words(n)} {v:.2f}" for n, v in sorted(candidate.scores.items()))
    chosen = ["chosen"] if candidate.node == plan.node else []
    return "; ".join([*chosen, *([scores] if scores else [])]) or NOTHING


def _words(code: str) -> str:
    return code.replace("_", " ").replace("silent", "unreachable")
