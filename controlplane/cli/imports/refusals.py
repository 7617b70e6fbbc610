"""Reports the faults of an import's plan or request, each with the option that corrects it."""

from __future__ import annotations

from collections.abc import Sequence

from controlplane.cli.core.client import Query, Response
from controlplane.cli.core.errors import ApiProblem, CliError, Exit
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import printable
from controlplane.cli.imports.options import SOURCE_TIMEOUT_S
from sdk.errors import FieldError

_OPTION_OF_POINTER = {
    "/name": "--name",
    "/pool": "--pool",
    "/networks": "--network",
    "/choices/flavor": "--flavor",
    "/choices/addresses": "--address",
    "/disks": "--disk",
    "/choices/nics": "--nic",
    "/choices/groups": "--group",
    "/choices/boot_all_disks": "--hardware",
    "/choices/firmware": "--firmware",
    "/choices/disk_bus": "--hardware",
    "/choices/nic_model": "--hardware",
    "/choices/windows": "--hardware",
    "/shutdown_timeout_s": "--shutdown-timeout",
    "/no_rollback": "--no-rollback",
    "/source": "SOURCE",
}
_EXIT_BY_CODE = {
    "unschedulable": Exit.UNSCHEDULABLE,
    "quota_exceeded": Exit.UNSCHEDULABLE,
    "state_conflict": Exit.CONFLICT,
}


class Refused(CliError):
    """A VM cannot be copied, started or taken back. ``is_shown``: its plan has listed why."""

    def __init__(
        self, message: str, faults: Sequence[FieldError], *, is_shown: bool = False
    ) -> None:
        super().__init__(printable(message))
        self.faults = faults
        self.is_shown = is_shown

    def exit_with(self) -> Exit:
        codes = {_EXIT_BY_CODE.get(fault.code, Exit.ERROR) for fault in self.faults}
        return codes.pop() if len(codes) == 1 else Exit.ERROR

    def lines(self) -> list[str]:
        if self.is_shown:
            return [f"error: {self}: see the errors in its plan"]
        return [f"error: {self}", *(f"  {describe_fault(fault)}" for fault in self.faults)]


def describe_fault(fault: FieldError) -> str:
    """Return a fault on one line, after its option unless the message names that."""
    path = f"{fault.pointer}/"
    options = (name for at, name in _OPTION_OF_POINTER.items() if path.startswith(f"{at}/"))
    option = next(options, "" if fault.pointer == "/vm" else fault.pointer)
    return printable(fault.message if option in fault.message else f"{option}: {fault.message}")


def post_order(
    invocation: Invocation, path: str, body: object, refusal: str, query: Query = ()
) -> Response:
    """Send a request for which the API asks a source. Raises Refused, and like ``Client``."""
    try:
        return invocation.client.post(path, body, query, SOURCE_TIMEOUT_S)
    except ApiProblem as error:
        if not error.problem.errors:
            raise
        raise Refused(refusal, error.problem.errors) from error
