"""Reads the objects of the controller's tenant, and decides when one counts as deleted."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from http import HTTPStatus
from typing import Any

import msgspec
from msgspec import Struct

from sdk.errors import ApiError, ClientError, lacks_route
from sdk.objects import Fields, Inventory
from sdk.objects.inventory import path_of
from sdk.transport import BEFORE_THE_KEY, Transport

# An id ends with six characters that name its cluster, and twenty of its own.
_CLUSTER_IN_ID = slice(-26, -20)


class Unproven(ClientError):
    """The API's answer does not prove that an object is deleted."""


class Sighting(Struct, frozen=True):
    """The object ``id`` existed in a ``tenant``, also an id, at a ``revision`` of its cluster."""

    id: str
    tenant: str
    revision: str


def epoch_of(revision: str) -> str:
    """Return the part of a revision that each restore of the control plane changes."""
    return revision.partition(".")[0]


def is_verdict(error: ApiError) -> bool:
    """Return whether the API has looked up a write's idempotency key, and then refused it."""
    problem = error.problem
    is_of_request = problem.status < HTTPStatus.INTERNAL_SERVER_ERROR and not problem.retryable
    return bool(problem.code) and is_of_request and problem.status not in BEFORE_THE_KEY


class Tenant(Inventory):
    """Caches lists, so use a new one for each pass. ``guard`` may refuse a write by raising."""

    def __init__(self, transport: Transport, guard: Callable[[], None] = lambda: None) -> None:
        super().__init__(transport)
        self._guard = guard
        self._revisions: dict[str, str] = {}
        self._readable: dict[str, list[Fields]] = {}
        self._groups: dict[tuple[str, str], dict[str, list[Fields]]] = {}

    def renewed(self) -> Tenant:
        """Return one without cached lists."""
        return Tenant(self.transport, self._guard)

    def send(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        if method != "GET":
            self._guard()
            options["attempts"] = 1  # The next pass repeats it, if this controller is still active.
        return super().send(method, path, body, **options)

    def readable(self, kind: str) -> list[Fields]:
        """Also caches a refusal, which each of 500 VMs would otherwise get again."""
        if kind not in self._readable:
            self._readable[kind] = super().readable(kind)
        return self._readable[kind]

    def having(self, kind: str, field: str, value: str) -> list[Fields]:
        """Return the tenant's own listed objects with a value."""
        if (kind, field) not in self._groups:
            groups: dict[str, list[Fields]] = {}
            for view in filter(self.is_own, self.all(kind)):
                groups.setdefault(view.get(field) or "", []).append(view)
            self._groups[kind, field] = groups
        return self._groups[kind, field].get(value, []) if value else []

    def listed(self, kind: str, object_id: str) -> Fields | None:
        """Return an object of the list. That one is missing there proves nothing."""
        return next(iter(self.having(kind, "id", object_id)), None)

    def all(self, kind: str) -> list[Fields]:
        if kind not in self._lists:
            page = self.transport.collect(f"/{kind}s")
            self._revisions[kind] = page.revision
            self._lists[kind] = [msgspec.json.decode(item) for item in page.items]
        return self._lists[kind]

    def sighting(self, kind: str, object_id: str) -> Sighting:
        """Return the record of an object that is listed, or has just been read."""
        is_listed = self.is_listed(kind) and self.listed(kind, object_id)
        revision = self._revisions[kind] if is_listed else self.transport.revision
        return Sighting(object_id, self.me["tenant"], revision)

    def fetch(self, kind: str, seen: Sighting) -> Fields | None:
        """Return an object, or None if it is certain that it does not exist. Raises ClientError.

        The API also answers 404 for what it hides. A VM is as its cluster's leader knows it.
        """
        if seen.id[_CLUSTER_IN_ID] != self.cluster:
            raise Unproven(f"{seen.id} is in another cluster than this key: check the endpoints")
        self._check_caller(self.me, kind, seen)
        # A replica that has not seen the creation has to catch up first.
        self.transport.continue_from(seen.revision)
        try:
            query = (("latest", "true"),) if kind == "vm" else ()
            view: Fields = self.send("GET", path_of(kind, seen.id), query=query)
        except ApiError as error:
            if error.problem.code != "not_found" or lacks_route(error.problem):
                raise
            self._check_caller(self.send("GET", "/me"), kind, seen)
            return None
        return view

    @cached_property
    def cluster(self) -> str:
        """The id of the cluster. Only the admin token has no id, and it may read /cluster."""
        if cell := self.transport.cell_id():
            return cell
        return str(self.me["id"] or self.send("GET", "/cluster")["id"])[_CLUSTER_IN_ID]

    def _check_caller(self, me: Fields, kind: str, seen: Sighting) -> None:
        if me["tenant"] != seen.tenant or f"{kind}s:read" not in me["permissions"]:
            raise Unproven(
                f"{seen.id} is in the tenant {seen.tenant}, where this key cannot read {kind}s: "
                "run novacron kubernetes check"
            )
