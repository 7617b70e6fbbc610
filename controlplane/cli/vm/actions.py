"""Implements `novacron vm start`, `stop`, `migrate`, `rm` and similar, for one or more VMs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import click

from controlplane.cli.cloud.moves import is_cloud_migration, migrate_with_cloud, migration_options
from controlplane.cli.cloud.vms import deletion_words, instances_of
from controlplane.cli.core.changes import naming_fields
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import (
    Duration,
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.vm.bulk.batch import submit_groups, submit_together
from controlplane.cli.vm.bulk.selection import (
    Labels,
    Selection,
    confirm_plan,
    selection_options,
    vms_argument,
)
from controlplane.cli.vm.deleted import (
    FOR_GOOD,
    delete,
    name_option,
    purge_command,
    purge_option,
    undelete_order,
)
from controlplane.cli.vm.expiry import expiry_options, pop_expiry, warn_of_bare_numbers
from controlplane.cli.vm.migration import busy_fields, busy_options, copy_fields, copy_options
from controlplane.cli.vm.options import Document, hinting_options
from controlplane.cli.vm.relations import last_backends, warn_of_last_backends
from controlplane.cli.vm.standby_copies import copies_of
from sdk.views.migration import MigrationView
from sdk.views.operation import OperationView
from sdk.views.plan import PlanView

DEFAULT_SHUTDOWN_DEADLINE_S = 60.0

# Actions whose own request has a dry run; the others are planned as a batch.
_WITH_DRY_RUN = frozenset({"start", "stop"})
# action: (help text, past participle for the result)
_PLAIN_ACTIONS = {
    "start": ("Start stopped VMs.", "started"),
    "stop": ("Power off VMs immediately, without a guest shutdown.", "stopped"),
    "reboot": ("Reboot VMs gracefully.", "rebooted"),
    "reset": ("Hard-reset VMs, without a guest shutdown.", "reset"),
    "pause": ("Pause running VMs.", "paused"),
    "resume": ("Resume paused VMs.", "resumed"),
}


def _action_command(name: str, line: str, past_tense: str) -> click.Command:
    @click.command(name, help=line)
    @vms_argument
    @selection_options
    @dry_run_option
    @output_option
    @wait_options
    @pass_invocation
    def command(
        invocation: Invocation,
        vms: tuple[str, ...],
        labels: Labels,
        yes: bool,
        dry_run: bool,
        form: str | None,
        no_wait: bool,
        timeout: float | None,
        discard_memory: bool = False,
    ) -> None:
        selection = Selection(distinct(vms), labels, yes, dry_run)
        body = {"discard_memory": True} if discard_memory else None
        if labels and discard_memory:
            raise click.UsageError("--discard-memory needs the names of VMs, not --label")

        def submit(vm: str) -> Response:
            path = path_of("vms", vm, "actions", name)
            return invocation.client.post(path, body, DRY_RUN if dry_run else ())

        if labels or (dry_run and name not in _WITH_DRY_RUN):
            change_selection(
                invocation, selection, {"action": name}, form, past_tense, no_wait, timeout
            )
        elif dry_run:
            _show_plans(invocation, form, distinct(vms), submit, name)
        else:
            order = None if discard_memory else {"action": name}  # Batches lack the field.
            change(invocation, vms, form, submit, past_tense, no_wait, timeout, order=order)

    if name == "start":
        boots = "Boot the guest, also after a revert to a snapshot with memory."
        click.option("--discard-memory", is_flag=True, help=boots)(command)
        example("Start two VMs", "web-1 web-2")(command)
    if name == "stop":
        example("Power off all VMs with a label", "--label env=dev")(command)
    return command


@example("Give the guest five minutes to shut down", "db-1 --deadline 5m")
@click.command()
@vms_argument
@selection_options
@click.option(
    "--deadline",
    type=Duration(),
    default=DEFAULT_SHUTDOWN_DEADLINE_S,
    show_default="60s",
    help="Power off a VM that has not shut down after this time; clouds use their own.",
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def shutdown(
    invocation: Invocation,
    vms: tuple[str, ...],
    labels: Labels,
    yes: bool,
    deadline: float,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Shut down VMs gracefully; power them off after a deadline."""
    selection = Selection(distinct(vms), labels, yes, dry_run)
    order = {"action": "shutdown", "deadline_s": deadline}

    def submit(vm: str) -> Response:
        path = path_of("vms", vm, "actions", "shutdown")
        query = DRY_RUN if dry_run else ()
        return invocation.client.post(path, {"deadline_s": deadline}, query)

    if labels:
        change_selection(invocation, selection, order, form, _shutdown_result, no_wait, timeout)
    elif dry_run:
        _show_plans(invocation, form, distinct(vms), submit, "shutdown")
    else:
        change(invocation, vms, form, submit, _shutdown_result, no_wait, timeout, order=order)


def _shutdown_result(operation: OperationView) -> str:
    forced = any(step.name == "stop" for step in operation.steps)
    return "did not shut down in time, and was powered off" if forced else "shut down"


@example("Migrate a VM to node n2", "web-1 --to n2")
@example("Throttle a busy guest until it can migrate", "db-1 --auto-converge")
@example("Move a stopped VM over a slow link", "db-1 --mib-per-s 10 --compress")
@example("Show where the scheduler would move it", "web-1 --dry-run")
@example("Move a VM to a cloud (preview)", "web-1 --cloud amazon --flavor m.small --nic lan")
@example("Return to its original, without the newer data", "web-1 --back")
@click.command()
@vms_argument
@selection_options
@click.option("--to", "destination", metavar="NODE", help="Destination node.  [default: automatic]")
@click.option(
    "--with-group",
    is_flag=True,
    help="Also migrate the VMs that must run with it (--affinity), one at a time.",
)
@busy_options
@copy_options
@migration_options
@dry_run_option
@output_option
@wait_options
@pass_invocation
def migrate(
    invocation: Invocation,
    /,
    vms: tuple[str, ...],
    labels: Labels,
    yes: bool,
    destination: str | None,
    with_group: bool,
    auto_converge: bool,
    max_downtime_ms: int | None,
    mib_per_s: int | None,
    compress: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
    **cloud_options: object,
) -> None:
    """Migrate VMs to another node, live if they are running. --mib-per-s and --compress are for
    the disks of stopped VMs.

    --cloud (a preview) shuts one VM down, and copies it to AWS or OpenStack. Its original stays,
    stopped and held, until --back or `vm rm`. Both show their plan, and ask unless --yes is given.
    """
    if is_cloud_migration(distinct(vms), cloud_options):
        migrate_with_cloud(invocation, vms[0])
        return
    selection = Selection(distinct(vms), labels, yes, dry_run)
    if labels and with_group:
        raise click.UsageError("--with-group needs the names of VMs, not --label")
    body: Document = {} if destination is None else {"destination": destination}
    if with_group:  # replicas of 0.4 do not know the field
        body["with_group"] = True
    body |= copy_fields(mib_per_s, compress) | busy_fields(auto_converge, max_downtime_ms)

    def submit(vm: str) -> Response:
        path = path_of("vms", vm, "actions", "migrate")
        with hinting_options({"/mib_per_s": "--mib-per-s", "/compress": "--compress"}):
            return invocation.client.post(path, body, DRY_RUN if dry_run else ())

    def moved(operation: OperationView) -> str:
        try:
            answer = invocation.client.get_once(path_of("migrations", operation.id))
            seen = answer.decode(MigrationView)
        except CliError:
            return "moved"  # It has, whether or not a replica answers now.
        places = (("from", seen.source_name), ("to", seen.destination_name))
        return " ".join(["moved", *(f"{word} {node}" for word, node in places if node)])

    order = {"action": "migrate", **body}
    if labels:
        change_selection(invocation, selection, order, form, moved, no_wait, timeout)
    elif dry_run:
        show_dry_runs(invocation, form, distinct(vms), submit)
    elif with_group:
        names, answer = submit_groups(invocation, distinct(vms), submit)
        change(invocation, names, form, answer, moved, no_wait, timeout)
    else:
        change(invocation, vms, form, submit, moved, no_wait, timeout, order=order)


@example("Delete two VMs without confirmation", "test-1 test-2 --yes")
@example("Delete a VM for good", "test-1 --purge")
@click.command("rm")
@click.argument("vms", metavar="VM...", nargs=-1, required=True)
@purge_option
@yes_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def remove(
    invocation: Invocation,
    vms: tuple[str, ...],
    purge: bool,
    yes: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Delete VMs. Their disks are kept for a while, for `novacron vm undelete`.

    Standby copies, cloud VMs, adopted VMs and VMs that never ran are not kept. At a cloud, other
    disks and addresses of an adopted instance stay; --dry-run names the disks.
    """

    def submit(vm: str) -> Response:
        return delete(invocation, path_of("vms", vm), DRY_RUN if dry_run else (), purge=purge)

    if dry_run:
        _show_plans(invocation, form, distinct(vms), submit, "delete")
        return
    asks = not yes and invocation.terminal.stdin_is_tty
    at_clouds = instances_of(invocation, vms) if asks else {}
    local = [vm for vm in distinct(vms) if vm not in at_clouds]
    has_copies = asks and any(copies_of(invocation, vm).copies for vm in local)
    also = ", including standby copies" if has_copies else ""
    parts = [f"{', '.join(local)} and all disks{also}"] if local else []
    parts += [deletion_words(vm, cloud) for vm, cloud in at_clouds.items()]
    for vm in distinct(vms) if asks and not purge else ():
        with suppress(ApiProblem):  # The deletion itself reports a refusal.
            plan = invocation.client.delete(path_of("vms", vm), DRY_RUN).decode(PlanView)
            for note in (n for one in plan.vms for n in one.notes if n not in last_backends(one)):
                invocation.terminal.tell(printable(f"{vm}: {note}"))
    if yes or asks:
        warn_of_last_backends(invocation, distinct(vms), "delete")
    end = FOR_GOOD if purge else "?"
    confirm(invocation, f"Delete {'; and '.join(parts)}{end}", yes=yes)
    order = None if purge else {"action": "delete"}  # Batches of release 0.7 lack the field.
    change(invocation, vms, form, submit, "deleted", no_wait, timeout, order=order)


@example("Bring back a deleted VM", "web-1")
@example("Bring it back beside a newer VM of its name", "web-1 --name web-1-old")
@click.command()
@click.argument("vms", metavar="DELETED-VM...", nargs=-1, required=True)
@name_option
@dry_run_option
@expiry_options
@output_option
@pass_invocation
def undelete(
    invocation: Invocation,
    /,
    vms: tuple[str, ...],
    new_name: str | None,
    dry_run: bool,
    form: str | None,
    **expiry: object,
) -> None:
    """Bring back deleted VMs, stopped. `novacron vm ls --deleted` lists them.

    A VM comes back with its ID, disks and snapshots, but outside its group and without its expiry.
    An address or volume that has been taken since is left out.
    """
    body = {**undelete_order(vms, new_name), **pop_expiry(expiry)}
    warn_of_bare_numbers(invocation, body)

    def submit(vm: str) -> Response:
        path = path_of("deleted-vms", vm, "actions", "undelete")
        with naming_fields(body, name="--name"):
            return invocation.client.post(path, body, DRY_RUN if dry_run else ())

    def result(operation: OperationView) -> str:
        name = operation.target_name
        return f"undeleted, and is stopped (novacron vm start {name})"

    if dry_run:
        show_dry_runs(invocation, form, distinct(vms), submit)
    else:
        change(invocation, vms, form, submit, result, no_wait=False, timeout=None)


ACTIONS: tuple[click.Command, ...] = (
    *(
        _action_command(name, line, past_tense)
        for name, (line, past_tense) in _PLAIN_ACTIONS.items()
    ),
    shutdown,
    migrate,
    undelete,
    purge_command("VM"),
)


def change(
    invocation: Invocation,
    vms: tuple[str, ...],
    form: str | None,
    submit: Callable[[str], Response],
    past_tense: str | Callable[[OperationView], str],
    no_wait: bool,
    timeout: float | None,
    *,
    order: Document | None = None,
    as_list: bool = False,
) -> None:
    """Submit a change for each VM, wait, and print the results.

    ``order`` is the same change as a batch, for several VMs. With ``as_list``, JSON is a list
    also for one VM.
    """
    output = invocation.output(form)
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)

    def done(vm: str, operation: OperationView) -> None:
        words = past_tense if isinstance(past_tense, str) else past_tense(operation)
        output.line(vm if output.form is Format.NAME else f"{vm} {words}")

    names = distinct(vms)
    if order is not None and order["action"] in ("shutdown", "stop"):
        warn_of_last_backends(invocation, names, order["action"])
    if order is not None:
        submit = submit_together(invocation, names, order, submit)
    run_operations(invocation, output, names, submit, done, waiting, as_list=as_list)


def change_selection(
    invocation: Invocation,
    selection: Selection,
    order: Document,
    form: str | None,
    past_tense: str | Callable[[OperationView], str],
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Show the plan of a batch and ask; then submit it, wait, and print the results."""
    if plan := confirm_plan(invocation, selection, order, form):
        names, answer = tuple(plan.ids), plan.submit(invocation)
        change(invocation, names, form, answer, past_tense, no_wait, timeout, as_list=True)


def _show_plans(
    invocation: Invocation,
    form: str | None,
    vms: tuple[str, ...],
    submit: Callable[[str], Response],
    action: str,
) -> None:
    """Print the plan of each VM; only that of a batch has the warnings for all together."""
    if len(vms) > 1 and action != "start":
        warn_of_last_backends(invocation, vms, action)
    show_dry_runs(invocation, form, vms, submit)


def distinct(names: tuple[str, ...]) -> tuple[str, ...]:
    """Remove repeated names: a second request for the same VM would be refused."""
    return tuple(dict.fromkeys(names))
