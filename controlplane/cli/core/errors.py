"""Defines the CLI's errors, with their exit codes and messages.

Scripts rely on the exit codes: their meaning never changes. Messages go to stderr and say what
happened, list every invalid field of a request, and suggest what to do.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from http import HTTPStatus
from typing import ClassVar

import msgspec

from sdk import errors as sdk_errors
from sdk.errors import Problem
from shared.errors import NovacronError, RuleViolated


class Exit(enum.IntEnum):
    OK = 0
    ERROR = 1
    USAGE = 2
    NOT_FOUND = 3
    CONFLICT = 4
    AUTH = 5
    WAIT_TIMED_OUT = 6
    UNSCHEDULABLE = 7
    UNREACHABLE = 8
    PARTIAL = 9
    DRIFT = 10
    INTERRUPTED = 130  # what shells expect after SIGINT


class CliError(NovacronError):
    """An error with an exit code and a hint on what to do."""

    exit_code: ClassVar[Exit] = Exit.ERROR

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint

    def exit_with(self) -> Exit:
        return self.exit_code

    def lines(self) -> list[str]:
        """Return the lines for stderr: what happened, then what to do."""
        return [f"error: {self}", *([f"  try: {self.hint}"] if self.hint else [])]

    def document(self) -> dict[str, object]:
        """Return the error for ``-o json``, with the fields of the API's problems that it has."""
        lines = [line for line in self.lines() if line != f"  try: {self.hint}"]
        detail = "\n".join(lines).removeprefix("error: ")
        return {"code": self.exit_with().name.lower(), "detail": detail, "hint": self.hint}


class WrongUsage(CliError):
    exit_code = Exit.USAGE


class NotLoggedIn(CliError):
    exit_code = Exit.AUTH


class Unreachable(CliError):
    """No endpoint answered."""

    exit_code = Exit.UNREACHABLE


class Interrupted(Unreachable):
    """The connection broke after a write was sent: the change may or may not have been made."""


class Untrusted(Unreachable):
    """The endpoint's certificate does not belong to a replica of this cluster."""

    exit_code = Exit.AUTH


class UnexpectedAnswer(CliError):
    """The response does not follow this API."""


class WaitTimedOut(CliError):
    exit_code = Exit.WAIT_TIMED_OUT


class Detached(CliError):
    """Ctrl-C ended the waiting or the submitting; accepted operations continue.

    ``failures`` are errors of other targets of the same command that occurred earlier.
    """

    exit_code = Exit.INTERRUPTED

    def __init__(
        self,
        message: str,
        hint: str = "",
        undo: str = "",
        failures: Sequence[tuple[str, CliError]] = (),
    ) -> None:
        super().__init__(message, hint)
        self.undo = undo
        self.failures = failures

    def lines(self) -> list[str]:
        resume = [f"  wait again: {self.hint}"] if self.hint else []
        undo = [f"  cancel it:  {self.undo}"] if self.undo else []
        return [*_failure_lines(self.failures), str(self), *resume, *undo]


class Unschedulable(CliError):
    exit_code = Exit.UNSCHEDULABLE


class ProblemError(CliError):
    """A problem reported by the API: a refused request or a failed operation."""

    def __init__(self, problem: Problem, about: str = "", trace: str = "") -> None:
        """``trace`` is the trace id by which the logs are searched; empty if none is known."""
        super().__init__(problem.detail or problem.title or problem.code, _hint(problem))
        self.problem = problem
        self.about = about
        self.trace = trace
        # By JSON pointer: the option that the user typed for that field.
        self.places: dict[str, str] = {}

    def exit_with(self) -> Exit:
        return exit_for(self.problem)

    def lines(self) -> list[str]:
        problem = self.problem
        # The title of a problem with a code only repeats that code.
        title = "" if problem.code and problem.detail else problem.title
        reason = ": ".join(dict.fromkeys(filter(None, (title, problem.detail))))
        lines = [f"error: {reason or 'the request failed'}"]
        for error in problem.errors:
            place = self.places.get(error.pointer) or place_of(error.pointer)
            line = f"{place}: {error.message} ({error.code})"
            # A violated rule is about the whole VM, not about a field.
            lines.append(f"  {error.message if problem.code == RuleViolated.code else line}")
        if reason == _INVALID and len(problem.errors) == 1:
            lines = [f"error: {lines[1].lstrip()}"]
        facts = {"operation": self.about, "code": problem.code}
        if problem.status and not problem.code:
            facts["status"] = str(problem.status)
        if problem.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            facts |= {"request": problem.request_id, "trace": self.trace}
        lines += [f"  {label}: {value}" for label, value in facts.items() if value]
        return [*lines, *([f"  try: {self.hint}"] if self.hint else [])]

    def document(self) -> dict[str, object]:
        about = {"about": self.about} if self.about else {}
        problem = msgspec.to_builtins(self.problem)
        return {**problem, **about, "trace": self.trace, "hint": self.hint}


class ApiProblem(ProblemError):
    """A request that the API refused."""


class OverLimit(ApiProblem):
    """The account has sent too many requests; this one can be sent again after ``after_s``."""

    def __init__(self, problem: Problem, after_s: int, trace: str = "") -> None:
        super().__init__(problem, trace=trace)
        self.after_s = after_s


class OperationFailed(ProblemError):
    """An accepted operation that did not succeed."""


class Several(CliError):
    """Some or all of several targets of one command failed."""

    def __init__(self, failures: list[tuple[str, CliError]], targets: int) -> None:
        super().__init__(f"{len(failures)} of {targets} failed")
        self.failures = failures
        self.targets = targets

    def exit_with(self) -> Exit:
        codes = {failure.exit_with() for _, failure in self.failures}
        if len(self.failures) < self.targets:
            return Exit.PARTIAL
        return codes.pop() if len(codes) == 1 else Exit.ERROR

    def lines(self) -> list[str]:
        return [*_failure_lines(self.failures), f"error: {self}"]

    def document(self) -> dict[str, object]:
        failures = [{"target": name, **failure.document()} for name, failure in self.failures]
        return {**super().document(), "detail": str(self), "failures": failures}


def from_sdk(error: sdk_errors.ClientError) -> CliError:
    """Return an error of the SDK as the CLI reports it."""
    match error:
        case sdk_errors.RateLimited():
            return OverLimit(error.problem, error.after_s, error.trace)
        case sdk_errors.ApiError():
            return ApiProblem(error.problem, trace=error.trace)
        case sdk_errors.OperationFailed():
            return OperationFailed(error.problem, error.operation_id, error.trace)
        case sdk_errors.OutcomeUnknown():
            cause = error.__cause__
            if isinstance(cause, sdk_errors.ApiError) and cause.problem.code == "outcome_unknown":
                return from_sdk(cause)
            return Interrupted(error.message, error.hint)
        case sdk_errors.Untrusted():
            from shared.transport.tls import clock_remedy

            hint = "check the address, and log in with this cluster's CA (--ca FILE)"
            return Untrusted(
                error.message, next(filter(None, map(clock_remedy, error.verify_codes)), hint)
            )
        case sdk_errors.Unreachable():
            return Unreachable(error.message, error.hint)
        case sdk_errors.WaitTimeout():
            return WaitTimedOut(error.message, f"novacron op wait {error.operation_id}")
        case sdk_errors.UnexpectedResponse():
            return UnexpectedAnswer(error.message, error.hint)
    return CliError(error.message, error.hint)


def _failure_lines(failures: Sequence[tuple[str, CliError]]) -> list[str]:
    return [f"{name}: {line}" for name, failure in failures for line in failure.lines()]


def place_of(pointer: str) -> str:
    """Return the location of a fault for display: the JSON pointer of a field, or a node."""
    return f"node {pointer.removeprefix(_NODES)}" if pointer.startswith(_NODES) else pointer or "/"


def exit_for(problem: Problem) -> Exit:
    """Return a problem's exit code, determined by its code and otherwise by its HTTP status."""
    by_code = _EXIT_BY_CODE.get(problem.code)
    return by_code or _EXIT_BY_STATUS.get(problem.status, Exit.ERROR)


# The API's summary of field errors, which adds nothing to a single one.
_INVALID = "the request is not valid"
_NODES = "/nodes/"
_EXIT_BY_CODE = {
    "unschedulable": Exit.UNSCHEDULABLE,
    "quota_exceeded": Exit.UNSCHEDULABLE,
    "drain_incomplete": Exit.PARTIAL,
    "source_unreachable": Exit.ERROR,
    "too_many_requests": Exit.UNREACHABLE,
}
_EXIT_BY_STATUS = {
    401: Exit.AUTH,
    403: Exit.AUTH,
    404: Exit.NOT_FOUND,
    409: Exit.CONFLICT,
    412: Exit.CONFLICT,
    428: Exit.CONFLICT,
    502: Exit.UNREACHABLE,
    503: Exit.UNREACHABLE,
    504: Exit.UNREACHABLE,
}
_HINT_BY_CODE = {
    "outcome_unknown": "check whether the change was made before you retry",
    "name_taken": "choose another name, or delete the existing object and wait until it is gone",
    "upgrade_unfinished": "novacron cluster status, which shows what blocks the upgrade",
    "no_leader": "retry in a few seconds; `novacron cluster status` shows the leader",
    "source_unreachable": "check that the source is up and that the vault can reach it over SSH",
    "too_many_requests": "stop other clients that use this account, or ask for a higher rate limit",
}
_HINT_BY_STATUS = {
    401: "log in again: novacron login --user NAME, --provider NAME, or --token-file FILE",
    403: "ask an administrator for a role that permits this",
    410: "list again from the start; that part of the history has been deleted",
}


def _hint(problem: Problem) -> str:
    hint = _HINT_BY_CODE.get(problem.code) or _HINT_BY_STATUS.get(problem.status)
    if hint is None and problem.retryable:
        hint = "repeat the command in a few seconds; nothing was changed"
    return hint or ""
