"""Implements `novacron import copy`: plans the copies of VMs, then makes them."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.changes import given
from controlplane.cli.core.client import Query, Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.errors import ApiProblem, CliError, Several
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.listing import DEFAULT_TENANT
from controlplane.cli.core.output import Format, Output, estimate, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.imports.options import (
    AddedNicOption,
    network_option,
    pool_option,
    remembered,
    tenant_option,
)
from controlplane.cli.imports.plans import print_plans
from controlplane.cli.imports.refusals import Refused, post_order
from controlplane.cli.imports.source import fetch_vms
from controlplane.cli.network.firewall import group_option
from controlplane.cli.vm.hardware import HardwareOption
from sdk.errors import FieldError
from sdk.transport import Page
from sdk.views.imports import ImportPlanView, ImportView
from sdk.views.operation import OperationView
from shared.parts.hardware import DiskBus, NicModel

_IMPORTED = "imported"
# Refusals that can be about a single VM, such as a file that its source cannot read.
_OF_ONE_VM = (HTTPStatus.NOT_FOUND, HTTPStatus.UNPROCESSABLE_ENTITY)


@example("Copy a VM, and map its bridge to a network", "old web --network vmbr0=prod")
@example("Copy an instance from a cloud (preview)", "rented shop --network subnet-1=lan")
@click.command("copy")
@click.argument("source", metavar="SOURCE")
@click.argument("vms", metavar="[VM]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Copy every importable VM, except templates.")
@click.option("--name", metavar="NAME", help="Name of the new VM.  [default: as at the source]")
@tenant_option
@network_option
@pool_option
@click.option("--flavor", metavar="FLAVOR", help="Flavor of the new VM; required for bare disks.")
@click.option(
    "--disk",
    "disks",
    metavar="DISK",
    multiple=True,
    help="Additional disk for a bare-disk import, by its name or key at the source; repeatable.",
)
@click.option(
    "--nic",
    "nics",
    type=AddedNicOption(),
    multiple=True,
    help="Add a NIC on this network, optionally with its original MAC; repeatable. "
    "A bare disk has no NICs.",
)
@group_option("Filter all NICs with this security group; repeatable.")
@click.option(
    "--address",
    "addresses",
    metavar="ADDRESS",
    multiple=True,
    help="Static IP address of the guest, to record for its NIC; repeatable.",
)
@click.option(
    "--firmware", type=click.Choice(["bios", "uefi"]), help="Firmware.  [default: as at the source]"
)
@click.option(
    "--hardware",
    type=HardwareOption(),
    help="Disk controller, NIC model and windows, such as sata,e1000e.  "
    "[default: as at the source]",
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def copy(
    invocation: Invocation,
    /,
    source: str,
    vms: tuple[str, ...],
    every: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
    **options: Any,
) -> None:
    """Copy VMs from a source while they keep running. Later runs copy only the changes.

    VM is a name, path or key from `novacron import source vms`. If any named VM is refused, none is
    copied. With --all, refused VMs are skipped. From vSphere, disks are copied only if the VM is
    off; otherwise the import is only recorded. From a cloud, every copy reads all data of a new
    snapshot, which the provider may bill.
    """
    vms = tuple(dict.fromkeys(vms))
    if every == bool(vms):
        raise click.UsageError("specify either VMs or --all")
    if len(vms) != 1 and (options["name"] is not None or options["addresses"]):
        raise click.UsageError("--name and --address are for a single VM")
    if len(vms) != 1 and (options["disks"] or any("mac" in nic for nic in options["nics"])):
        raise click.UsageError("--disk, and --nic with a MAC, are for a single VM")
    output = invocation.output(form)
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    copies = _Copies(invocation, output, _body(source, options), single=len(vms) == 1)
    for label, wanted in _all_vms(invocation, source) if every else zip(vms, vms, strict=True):
        copies.plan(label, wanted, is_shown=dry_run and output.form is Format.TABLE)
    if dry_run:
        print_plans(output, copies.answers, single=copies.single)
        copies.check_none_refused()
        return
    if not every:
        copies.check_none_refused(holds_up_all=True)
    copies.make(waiting)


class _Copies:
    """Holds the plans of one command line, by the label that each VM has in messages."""

    def __init__(
        self, invocation: Invocation, output: Output, body: dict[str, Any], *, single: bool
    ) -> None:
        self._invocation = invocation
        self._output = output
        self._body = body
        self._plans: dict[str, ImportPlanView] = {}
        self._refused: dict[str, CliError] = {}
        self._copied: list[tuple[ImportPlanView, ImportView]] = []
        self.single = single
        self.answers: list[Response] = []

    def plan(self, label: str, wanted: str, *, is_shown: bool) -> None:
        """Fetch the plan of a VM. Raises the errors that every other VM would meet, too."""
        try:
            answer = self._post(label, wanted, DRY_RUN)
        except (Refused, ApiProblem) as error:
            if isinstance(error, ApiProblem) and error.problem.status not in _OF_ONE_VM:
                raise
            self._refused[label] = error
            return
        plan = answer.decode(ImportPlanView)
        if any(other.key == plan.key for other in self._plans.values()):
            return  # It was named twice: by its name, and by its key.
        self.answers.append(answer)
        rivals = self._name_faults(plan)
        if faults := (*plan.faults, *rivals):
            refusal = f"{label} cannot be copied"
            self._refused[label] = Refused(refusal, faults, is_shown=is_shown and not rivals)
        else:
            self._plans[label] = plan

    def check_none_refused(self, *, holds_up_all: bool = False) -> None:
        if not self._refused:
            return
        if self.single:
            raise next(iter(self._refused.values()))
        if holds_up_all:
            raise _NoneCopied([*self._refused.items()], len(self._refused))
        raise Several([*self._refused.items()], len(self._refused) + len(self._plans))

    def make(self, waiting: Waiting) -> None:
        """Begin all copies and wait for them. Raises their failures, with the refusals."""
        tell = self._invocation.terminal.tell
        for label in self._refused:
            tell(f"{label} is refused and skipped; the reasons follow at the end")
        for label, plan in self._plans.items():
            for line in (*(f"loses {x.what}: {x.means}" for x in plan.losses), *plan.notes):
                tell(printable(f"{label}: {line}"))
        labels = (*self._refused, *self._plans)
        if not labels:
            tell("there is no VM to copy")
        try:
            run_operations(
                self._invocation,
                self._output,
                labels,
                self._submit,
                self._done,
                waiting,
                as_list=not self.single,
            )
        finally:
            for plan, seen in self._copied:
                for line in _next_steps(plan, seen):
                    tell(line)

    def _name_faults(self, plan: ImportPlanView) -> list[FieldError]:
        """The API plans each VM alone, and so misses two that would get the same name."""
        return [
            FieldError(
                "/name",
                "duplicate",
                f"{label} would also be named {plan.name!r}: copy it separately",
            )
            for label, other in self._plans.items()
            if other.name == plan.name
        ]

    def _post(self, label: str, wanted: str, query: Query = ()) -> Response:
        body, refusal = {**self._body, "vm": wanted}, f"{label} cannot be copied"
        return post_order(self._invocation, path_of("imports"), body, refusal, query)

    def _submit(self, label: str) -> Response:
        if label in self._refused:
            raise self._refused[label]
        return self._post(label, self._plans[label].key)

    def _done(self, label: str, operation: OperationView) -> None:
        seen = self._invocation.client.get_as(ImportView, path_of("imports", operation.target))
        if self._output.form is Format.NAME:
            self._output.line(seen.name)
        elif not (operation.details or {}).get("backup"):
            self._output.line(f"{label} is recorded; cut over: novacron import start {seen.name}")
        elif seen.copy is not None:
            sent = f"{out.size(seen.copy.read_bytes)} in {estimate(seen.copy.took_s or 0)}"
            self._output.line(f"{label} copied: {seen.copy.id}, {sent}")
            self._copied.append((self._plans[label], seen))


class _NoneCopied(Several):
    """Some of the named VMs are refused, so that the command has made nothing."""

    def lines(self) -> list[str]:
        return [*super().lines()[:-1], "error: nothing was copied"]


def _all_vms(invocation: Invocation, source: str) -> list[tuple[str, str]]:
    """Return the label and the key of each VM that has not come over yet; name the others."""
    plans = fetch_vms(invocation, source).decode(Page[ImportPlanView]).items
    names = [printable(plan.old_name) for plan in plans]
    found = []
    for name, plan in zip(names, plans, strict=True):
        label = name if names.count(name) == 1 else printable(f"{name} ({plan.key})")
        if plan.verdict == _IMPORTED:
            why = "; ".join(fault.message for fault in plan.faults)
            invocation.terminal.tell(printable(f"{label} is skipped: {why}"))
        elif plan.template and plan.import_id is None:
            invocation.terminal.tell(
                f"{label} is skipped: it is a template; specify it by name to copy it"
            )
        else:
            found.append((label, plan.key))
    return found


def _body(source: str, options: dict[str, Any]) -> dict[str, Any]:
    choices = given(
        flavor=options["flavor"],
        addresses=options["addresses"] or None,
        firmware=options["firmware"],
        nics=options["nics"] or None,
        groups=options["groups"] or None,
        **_devices(options["hardware"] or {}),
    )
    disks = options["disks"] or None
    named = given(source=source, name=options["name"], disks=disks, choices=choices or None)
    return named | remembered(options["networks"], options["pool"])


def _devices(hardware: dict[str, Any]) -> dict[str, Any]:
    """Return the choices for ``--hardware``; a VM that does not exist yet has no switch."""
    devices = {name: value for name, value in hardware.items() if name != "virtio"}
    if hardware.get("virtio"):
        return {"disk_bus": DiskBus.VIRTIO_BLK, "nic_model": NicModel.VIRTIO_NET, **devices}
    if "virtio" in hardware and not devices.keys() & {"disk_bus", "nic_model"}:
        raise click.UsageError(
            "--hardware original is only for novacron vm set: specify the devices"
        )
    return devices


def _next_steps(plan: ImportPlanView, seen: ImportView) -> Sequence[str]:
    assert seen.copy is not None, "it was copied"
    tenant = "" if seen.for_tenant == DEFAULT_TENANT else f"--tenant {seen.tenant_name} "
    # A start does nothing at a source of files, which cannot be asked either.
    word = "" if plan.at_source else " --confirm-off, once the source VM is off"
    return (
        f"next for {seen.name}:",
        f"  test it without a network: novacron {tenant}backup verify {seen.copy.id} --boot",
        f"  cut over:                  novacron import start {seen.name}{word}",
    )
