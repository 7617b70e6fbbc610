"""Implements `vm migrate --cloud`, `vm migrate --back` and `backup restore --cloud`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from controlplane.cli.cloud.views import price_words
from controlplane.cli.core.changes import given, naming_fields
from controlplane.cli.core.client import Query, Response, path_of
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.invocation import Invocation, Whole, combined, confirm
from controlplane.cli.core.output import Format, estimate, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.exports.clear_data import allow_clear_option, send_confirmed
from sdk.views.cloud import CloudMovePlan, CloudReturnPlan
from sdk.views.operation import OperationView

# The API asks the provider and a vault; this is added to the client's own limit.
PROVIDER_TIMEOUT_S = 60.0
Options = Mapping[str, Any]
Fields = Sequence[tuple[str, Sequence[str]]]
Plan = TypeVar("Plan", CloudMovePlan, CloudReturnPlan)

_OF_EVERY_MOVE = ("yes", "dry_run", "form", "no_wait", "timeout")
_OF_PLACE = ("flavor", "allow_clear")
_OF_DEPARTURE = (*_OF_PLACE, "nics", "target", "shutdown_timeout")

place_options = combined(
    click.option("--cloud", metavar="CLOUD", help="Create the VM at this cloud (preview)."),
    click.option(
        "--flavor",
        metavar="FLAVOR",
        help="With --cloud: a flavor that the cloud maps.  [default: the VM's]",
    ),
    allow_clear_option,
)
migration_options = combined(
    place_options,
    click.option(
        "--nic",
        "nics",
        metavar="NETWORK",
        multiple=True,
        help="With --cloud: a network that the cloud maps; repeatable.  [default: the VM's]",
    ),
    click.option(
        "--target",
        metavar="TARGET",
        help="With --cloud: the backup target to copy through.  [default: as for backup run]",
    ),
    click.option(
        "--shutdown-timeout",
        type=Whole(1, "seconds"),
        help="With --cloud: power the guest off after this time.  [default: 5m]",
    ),
    click.option(
        "--back",
        is_flag=True,
        help="Stop a moved VM at its cloud, and free its original; copies no data (preview).",
    ),
    click.option(
        "--confirm-off",
        is_flag=True,
        help="With --back: confirm that no instance runs, if the provider cannot show it.",
    ),
)


def _flags_given(is_wanted: Callable[[str], bool]) -> list[str]:
    """Return the options on the command line whose parameter names are wanted."""
    context = click.get_current_context()
    return [
        option.opts[-1]
        for option in context.command.params
        if isinstance(option, click.Option) and option.name in context.params
        if context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE
        if is_wanted(option.name)
    ]


def _only_with(flag: str, names: Collection[str]) -> list[str]:
    found = _flags_given(lambda name: name in names)
    return [f"{', '.join(found)}: valid only with {flag}"] if found else []


def _not_with(flag: str, *allowed: str) -> list[str]:
    found = _flags_given(lambda name: name not in (*_OF_EVERY_MOVE, *allowed))
    return [f"{', '.join(found)}: not valid with {flag}"] if found else []


def _refuse(errors: Sequence[str]) -> None:
    if errors:
        raise click.UsageError("; ".join(errors))


def is_cloud_migration(vms: Sequence[str], options: Options) -> bool:
    """Return whether `vm migrate` is a move or a return. Raises UsageError with all errors."""
    if options["cloud"] is not None:
        flag, errors = "--cloud", _not_with("--cloud", "cloud", *_OF_DEPARTURE)
    elif options["back"]:
        flag, errors = "--back", _not_with("--back", "back", "confirm_off")
    else:
        _refuse(_only_with("--cloud", _OF_DEPARTURE) + _only_with("--back", ("confirm_off",)))
        return False
    _refuse(errors + [f"{flag} needs the name of exactly one VM"] * (len(vms) != 1))
    return True


def is_cloud_restore(options: Options) -> bool:
    """Return whether `backup restore` is for a cloud. Raises UsageError with all errors."""
    if options["cloud"] is None:
        _refuse(_only_with("--cloud", _OF_PLACE))
        return False
    errors = _not_with("--cloud", "cloud", "name", "nics", *_OF_PLACE)
    if any(nic.keys() != {"network"} for nic in options["nics"]):
        errors.append("--nic takes only a network with --cloud: the provider assigns the address")
    _refuse(errors)
    return True


def migrate_with_cloud(invocation: Invocation, vm: str) -> None:
    """Move a VM to a cloud, or free its original."""
    options = click.get_current_context().params
    if options["back"]:
        body = given(confirm_off=options["confirm_off"] or None)
        request = _Request(invocation, vm, path_of("vms", vm, "actions", "migrate-back"), body)
        if back := request.plan(CloudReturnPlan, _return_fields):
            question = f"Return to the original of {back.name}, without the data written since?"
            confirm(invocation, printable(question), yes=options["yes"])
            request.run(back.name, f"returned from cloud {back.cloud}")
        return
    body = _place(options, options["nics"])
    body |= given(target=options["target"], shutdown_timeout_s=options["shutdown_timeout"])
    request = _Request(invocation, vm, path_of("vms", vm, "actions", "migrate-to-cloud"), body)
    if plan := request.plan(CloudMovePlan, _move_fields):
        question = f"Shut {plan.name} down, and move it to cloud {plan.cloud}?"
        confirm(invocation, printable(question), yes=options["yes"])
        request.run(plan.name, f"moved to cloud {plan.cloud}")


def restore_at_cloud(invocation: Invocation, backup: str) -> None:
    options = click.get_current_context().params
    body = _place(options, [nic["network"] for nic in options["nics"]])
    path = path_of("backups", backup, "actions", "restore-to-cloud")
    request = _Request(invocation, backup, path, body | given(name=options["name"]))
    if plan := request.plan(CloudMovePlan, _move_fields):
        question = f"Create {plan.name} at cloud {plan.cloud}, as shown above?"
        confirm(invocation, printable(question), yes=options["yes"])
        request.run(plan.name, f"restored at cloud {plan.cloud}")


def _place(options: Options, networks: Sequence[str]) -> dict[str, Any]:
    return given(
        cloud=options["cloud"],
        flavor=options["flavor"],
        networks=list(networks) or None,
        allow_clear=options["allow_clear"] or None,
    )


class _Request:
    """Plans and sends one request, with the options of the current command."""

    def __init__(self, invocation: Invocation, about: str, path: str, body: dict[str, Any]) -> None:
        self._invocation, self._about, self._path, self._body = invocation, about, path, body
        self._options = click.get_current_context().params
        self._output = invocation.output(self._options["form"])

    def _post(self, body: Mapping[str, object], query: Query = ()) -> Response:
        names = {"name": "--name", "networks": "--nic", "shutdown_timeout_s": "--shutdown-timeout"}
        with naming_fields(body, vm=self._about, **names):
            return self._invocation.client.post(self._path, body, query, PROVIDER_TIMEOUT_S)

    def plan(self, view: type[Plan], describe: Callable[[Plan], Fields]) -> Plan | None:
        """Show the plan, and return it unless this is a dry run."""
        output, is_dry = self._output, self._options["dry_run"]
        answer = send_confirmed(
            self._invocation, lambda body: self._post(body, DRY_RUN), self._body, may_ask=not is_dry
        )
        plan = answer.decode(view)
        fields = [(label, "\n".join(map(printable, lines))) for label, lines in describe(plan)]
        fields = [field for field in fields if field[1]]
        if not is_dry:
            with self._invocation.terminal.printing_to_stderr():
                output.description(fields)
            return plan
        if output.form is Format.JSON:
            output.json(answer.body)
        elif output.form is Format.NAME:
            output.names([plan.name])
        else:
            output.description(fields)
        return None

    def run(self, name: str, past_tense: str) -> None:
        output, options = self._output, self._options

        def done(_: str, __: OperationView) -> None:
            output.line(name if output.form is Format.NAME else f"{name} {past_tense}")

        terminal = self._invocation.terminal
        waiting = Waiting.begin(terminal, no_wait=options["no_wait"], timeout=options["timeout"])
        run_operations(
            self._invocation, output, (name,), lambda _: self._post(self._body), done, waiting
        )


def _move_fields(plan: CloudMovePlan) -> Fields:
    kept = [f"stays here as {plan.original_name}, stopped and held"] if plan.original_name else []
    return (
        ("New VM", [f"{plan.name}, a {plan.type} at cloud {plan.cloud}"]),
        ("Networks", [", ".join(plan.networks)]),
        ("Upload", [f"up to {plan.size_gib} GiB, in about {estimate(plan.upload_s)}"]),
        ("Price", [price_words(plan.price)]),
        ("Original", kept),
        ("The guest", plan.guest_changes),
        ("Notes", plan.notes),
    )


def _return_fields(plan: CloudReturnPlan) -> Fields:
    power = "and started" if plan.starts else "and stays stopped"
    return (("Warning", plan.notes), ("Original", [f"is freed as {plan.name}, {power}"]))
