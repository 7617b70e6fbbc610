"""Reads the objects of one tenant, and caches their lists."""

from __future__ import annotations

import re
from functools import cached_property
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import msgspec

from ..errors import ApiError, UnsupportedServer
from ..transport import Transport
from .shapes import Fields

# A new build appends the date of the old one to that one's name.
_BUILD_DATE = re.compile(r"\.\d{8}(-\d+)?$")
_IMAGE_STEM_MAX = 48


class Inventory:
    """The objects that a tenant can see. Lists are read once: use a new one for each plan.

    ``expected`` has the declared fields of objects that are yet to be created, by kind and name.
    """

    def __init__(self, transport: Transport, tenant: str | None = None) -> None:
        self.transport = transport
        self.tenant = tenant
        self.expected: dict[tuple[str, str], Fields] = {}
        # The kinds that ``readable`` has found the caller may not list.
        self.forbidden: set[str] = set()
        self._lists: dict[str, list[Fields]] = {}
        self._indexes: dict[str, dict[str, list[Fields]]] = {}

    @cached_property
    def me(self) -> Fields:
        """The caller and the tenant. Raises ApiError if the tenant does not exist."""
        caller: Fields = self.send("GET", "/me")
        return caller

    def send(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request in this tenant and return its JSON. Raises ClientError."""
        response = self.transport.request(method, path, body=body, tenant=self.tenant, **options)
        return msgspec.json.decode(response.body)

    def get(self, kind: str, reference: str) -> Fields | None:
        """Return the present view of an object, or None if the API says that it does not exist."""
        try:
            view: Fields = self.send("GET", path_of(kind, reference))
        except ApiError as error:
            # Nothing is found in a misspelled tenant either: reading ``me`` raises then.
            if error.problem.code == "not_found" and self.me:
                return None
            raise
        return view

    def all(self, kind: str) -> list[Fields]:
        """Return the views of a kind, including those that other tenants share."""
        if kind not in self._lists:
            items = self.transport.items(f"/{kind}s", tenant=self.tenant)
            self._lists[kind] = [msgspec.json.decode(item) for item in items]
        return self._lists[kind]

    def is_listed(self, kind: str) -> bool:
        return kind in self._lists

    def readable(self, kind: str) -> list[Fields]:
        """Return ``all``, or nothing if the caller or the server's release lacks the kind."""
        try:
            return self.all(kind)
        except UnsupportedServer:
            pass
        except ApiError as error:
            if error.problem.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                raise
            if error.problem.status == HTTPStatus.FORBIDDEN:
                self.forbidden.add(kind)
        return []

    def named(self, kind: str, reference: str) -> list[Fields]:
        """Return the listed views with a name or id; several tenants can use one name."""
        if kind not in self._indexes:
            index: dict[str, list[Fields]] = {}
            for view in self.readable(kind):
                index.setdefault(view["id"], []).append(view)
                index.setdefault(view["name"], []).append(view)
            self._indexes[kind] = index
        return self._indexes[kind].get(reference, [])

    def is_own(self, view: Fields) -> bool:
        """Return whether an object belongs to this tenant, or to the whole cluster."""
        return not view.get("tenant") or view["tenant"] == self.me["tenant"]

    def name_of(self, kind: str, reference: str) -> str:
        """Return the name for a name or id. All builds of an image have the same name here."""
        view = next(iter(self.named(kind, reference)), None)
        if view is None:
            return reference
        name: str = view["name"]
        if not view.get("superseded"):
            return name
        stem = _BUILD_DATE.sub("", name)
        current = (image["name"] for image in self.all(kind) if not image["superseded"])
        return next((other for other in current if other[:_IMAGE_STEM_MAX] == stem), stem)


def path_of(kind: str, reference: str) -> str:
    return f"/{kind}s/{quote(reference, safe='')}"
