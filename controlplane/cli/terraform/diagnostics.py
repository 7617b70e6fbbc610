"""Collects the errors and warnings of one call, each with the attribute that it concerns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from controlplane.cli.core.errors import CliError
from controlplane.cli.terraform import plugin_pb2 as pb
from controlplane.cli.terraform.schema import ResourceType
from sdk.errors import ClientError, ProblemError
from sdk.objects.shapes import FieldPath

_IMPORT_HINT = (
    "If it is the object that this resource describes, import it by its name: "
    "terraform import ADDRESS NAME. Otherwise choose another name."
)


class Diagnostics:
    """``note`` is added to errors that an older server may cause."""

    def __init__(self, resource: ResourceType | None = None, note: str = "") -> None:
        self.items: list[pb.Diagnostic] = []
        self._resource = resource
        self._note = note

    @property
    def has_errors(self) -> bool:
        return any(item.severity == pb.Diagnostic.ERROR for item in self.items)

    @property
    def warnings(self) -> list[pb.Diagnostic]:
        return [item for item in self.items if item.severity == pb.Diagnostic.WARNING]

    def error(self, summary: str, detail: str, path: FieldPath = ()) -> None:
        self._add(pb.Diagnostic.ERROR, summary, detail, path)

    def warn(self, summary: str, detail: str, path: FieldPath = ()) -> None:
        self._add(pb.Diagnostic.WARNING, summary, detail, path)

    @contextmanager
    def reporting(self, summary: str) -> Iterator[None]:
        """Turn the errors of the API, the login and the journal into diagnostics."""
        try:
            yield
        except ProblemError as error:
            self._report_problem(summary, error)
        except (ClientError, CliError, OSError) as error:
            self.error(
                summary, "\n".join(error.lines()) if isinstance(error, CliError) else str(error)
            )

    def _report_problem(self, summary: str, error: ProblemError) -> None:
        problem = error.problem
        codes = {problem.code, *(field.code for field in problem.errors)}
        note = self._note if codes & {"not_found", "unknown_field"} else ""
        for field in problem.errors:
            parts = field.pointer.split("/")[1:]
            path = tuple(part.replace("~1", "/").replace("~0", "~") for part in parts)
            label = self._resource.label(path) if self._resource and path else field.pointer
            self.error(summary, f"{label}: {field.message} ({field.code}). {note}", path)
        if problem.code == "name_taken":
            self.error(summary, f"{error.message}. {_IMPORT_HINT}", ("name",))
        elif not problem.errors:
            self.error(summary, f"{error}. {note}")

    def _add(
        self, severity: pb.Diagnostic.Severity, summary: str, detail: str, path: FieldPath
    ) -> None:
        # OpenTofu cannot point into an object's expression, and would show the resource instead.
        place = self._resource.attribute_path(path[:1]) if self._resource else pb.Path()
        self.items.append(
            pb.Diagnostic(
                severity=severity,
                summary=summary,
                detail=detail.strip(),
                path=place if place.steps else None,
            )
        )
