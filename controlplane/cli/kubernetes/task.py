"""Carries the reconciliation of one Kubernetes object: its writes, conditions and Events."""

from __future__ import annotations

import enum
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from controlplane.cli.kubernetes.kube_api import (
    KubeApi,
    KubeError,
    api_version_of,
    path_of,
    place_of,
    timestamp,
)
from controlplane.cli.kubernetes.names import GROUP
from controlplane.cli.kubernetes.tenant import Tenant
from sdk.errors import ClientError, ProblemError, WaitTimeout
from sdk.objects import Fields

T = TypeVar("T")

# Kubernetes refuses longer ones in Events.
MESSAGE_CHARS_MAX = 1024


class Mode(enum.Enum):
    # Only compares with the lists, and raises NeedsWorker instead of sending a request.
    COMPARE = enum.auto()
    DRY_RUN = enum.auto()
    WRITE = enum.auto()


class NeedsWorker(Exception):
    """An object needs requests of its own, which must not delay the other objects."""


class Refused(ClientError):
    """The controller does not do what an object asks for; ``reason`` is for its condition."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def reason_and_message(error: ClientError) -> tuple[str, str]:
    if isinstance(error, WaitTimeout):
        return "InProgress", error.message[:MESSAGE_CHARS_MAX]
    if not isinstance(error, ProblemError):
        return getattr(error, "reason", type(error).__name__), str(error)[:MESSAGE_CHARS_MAX]
    faults = (f"{fault.pointer}: {fault.message}" for fault in error.problem.errors)
    reason = error.problem.code.title().replace("_", "") or "Unavailable"
    return reason, "; ".join((error.message, *faults))[:MESSAGE_CHARS_MAX]


def merged(target: Any, patch: Any) -> Any:
    """Return the result of a JSON merge patch."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        result[key] = merged(result.get(key), value)
    return {key: value for key, value in result.items() if value is not None}


class Task:
    """``item`` is the object as it was listed, or as the task's last write has left it.

    Each write names that resourceVersion, so it fails if anybody else has changed the object.
    """

    def __init__(
        self,
        kind: str,
        item: Fields,
        mode: Mode,
        kube: KubeApi,
        tenant: Tenant,
        announce: Callable[[str], None],
    ) -> None:
        self.kind = kind
        self.item = item
        self.mode = mode
        self.kube = kube
        self.tenant = tenant
        self._announce = announce

    @property
    def metadata(self) -> Fields:
        metadata: Fields = self.item["metadata"]
        return metadata

    @property
    def spec(self) -> Fields:
        return self.item.get("spec") or {}

    @property
    def status(self) -> Fields:
        return self.item.get("status") or {}

    @property
    def title(self) -> str:
        names = (self.metadata.get("namespace"), self.metadata["name"])
        return f"{self.kind} {'/'.join(filter(None, names))}"

    def leave_pass(self) -> None:
        """Call this before a request of any kind. Raises NeedsWorker."""
        if self.mode is Mode.COMPARE:
            raise NeedsWorker

    def write(self, what: str, send: Callable[[], T], instead: T) -> T:
        """Make a change; a dry run only names it, and returns ``instead``."""
        self.leave_pass()
        self._announce(f"{self.title}: {what}")
        return instead if self.mode is Mode.DRY_RUN else send()

    def patch(self, what: str, patch: Fields, part: str = "") -> None:
        """Change the object, or its ``part`` "/status", unless it is so already."""
        if (result := merged(self.item, patch)) != self.item:
            version = {"metadata": {"resourceVersion": self.metadata["resourceVersion"]}}
            path = place_of(self.kind, self.item) + part
            body = patch | {"metadata": patch.get("metadata", {}) | version["metadata"]}
            self.item = self.write(what, lambda: self.kube.send("PATCH", path, body), result)

    def delete(self, what: str) -> None:
        path = place_of(self.kind, self.item)
        body = {"preconditions": {key: self.metadata[key] for key in ("uid", "resourceVersion")}}
        self.write(what, lambda: self.kube.send("DELETE", path, body), self.item)

    def has_finalizer(self) -> bool:
        return self._finalizer in self.metadata.get("finalizers", ())

    def set_finalizer(self, *, present: bool) -> None:
        if present != self.has_finalizer():
            others = [key for key in self.metadata.get("finalizers", ()) if key != self._finalizer]
            patch = {"metadata": {"finalizers": others + [self._finalizer] * present}}
            self.patch(f"{'add' if present else 'remove'} the finalizer", patch)

    def condition(self, kind: str) -> Fields:
        """Return a condition; empty if the object lacks it."""
        conditions = self.status.get("conditions") or ()
        return next((found for found in conditions if found["type"] == kind), {})

    def set_condition(
        self, kind: str, holds: bool, reason: str, message: str = "", **status: Any
    ) -> None:
        """Write a condition, together with other fields of the status."""
        old = self.condition(kind)
        new = {"type": kind, "status": str(holds), "reason": reason, "message": message}
        if generation := self.metadata.get("generation"):
            new["observedGeneration"] = generation
        is_same = old.get("status") == new["status"]
        new["lastTransitionTime"] = old["lastTransitionTime"] if is_same else timestamp()
        conditions = [new if c is old else c for c in self.status.get("conditions") or ()]
        patch = {"status": status | {"conditions": conditions if old else [*conditions, new]}}
        what = f"set {kind} to {holds} ({': '.join(filter(None, (reason, message)))})"
        self.patch(what, patch, "/status")

    def event(self, reason: str, message: str, *, is_warning: bool = False) -> None:
        """Record an Event if that is possible: a namespace that is being deleted takes none."""
        if self.mode is not Mode.WRITE:
            return
        subject = {key: self.metadata.get(key, "") for key in ("name", "namespace", "uid")}
        event = {
            "metadata": {"generateName": f"{subject['name'][:200].rstrip('.-')}."},
            "involvedObject": subject
            | {"kind": self.kind, "apiVersion": api_version_of(self.kind)},
            "type": "Warning" if is_warning else "Normal",
            "reason": reason,
            "message": message[:MESSAGE_CHARS_MAX],
            "source": {"component": "novacron"},
            "firstTimestamp": timestamp(),
            "lastTimestamp": timestamp(),
            "count": 1,
        }
        with suppress(KubeError):
            self.kube.send("POST", path_of("Event", subject["namespace"] or "default"), event)

    @property
    def _finalizer(self) -> str:
        return f"{GROUP}/{'load-balancer' if self.kind == 'Service' else 'object'}"


class Reconciler(Protocol):
    """Makes NovaCron and the objects of one Kubernetes ``kind`` agree."""

    kind: str

    def prepare(self, items: list[Fields], tenant: Tenant) -> None:
        """Begin a pass over all objects of the kind: fetch the lists that they need."""
        ...

    def reconcile(self, task: Task) -> None:
        """May be interrupted at any write, and repeated. Raises ClientError, NeedsWorker."""
        ...

    def report(self, task: Task, reason: str, message: str) -> None:
        """Show in an object's status that it cannot be reconciled."""
        ...
