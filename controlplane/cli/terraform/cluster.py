"""Connects the provider to a cluster, and decides when an object counts as deleted."""

from __future__ import annotations

import zlib

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.cli.core.invocation import Invocation
from sdk.errors import ApiError, ClientError
from sdk.objects import Difference, Inventory, Kind
from sdk.objects.dry_runs import Objection
from sdk.objects.shapes import FieldPath, Fields, without
from sdk.transport import Transport, release_of
from shared.runtime.ids import CELL_LENGTH, UNIQUE_LENGTH
from shared.version import VERSION

_VARIABLES = {
    "endpoints": "NOVACRON_ENDPOINT",
    "token": "NOVACRON_TOKEN",
    "ca_file": "NOVACRON_CA",
    "tenant": "NOVACRON_TENANT",
    "cell": "NOVACRON_CELL",
    "context": "NOVACRON_CONTEXT",
}
_FORGET_HINT = "if the object is gone for good, remove the resource with terraform state rm"


class Approval(Struct, frozen=True, kw_only=True):
    """What the plan of an update has shown and checked; the apply does nothing else.

    Only the plan sees the configuration with ``ignore_changes`` applied. Terraform plans once more
    just before the apply, when all values are known, and passes that plan's private data on.
    """

    declared: Fields
    fields: Fields
    differences: list[Difference]
    is_waiting: bool


class Successor(Struct, frozen=True):
    """A replacement as its plan has tested it.

    ``open_paths`` are values that the run has yet to provide, and ``accepted`` the objections whose
    cause it may remove.
    """

    tenant: str | None
    fields: Fields
    open_paths: list[FieldPath]
    accepted: tuple[Objection, ...]


class Private(Struct, frozen=True, kw_only=True):
    """What the provider stores with a resource, besides its attributes.

    The object exists in ``cluster`` and ``tenant`` from ``revision`` on, and ``caller`` could see
    it. ``view`` is the object at the last refresh: a saved plan must come out the same when it is
    applied. ``declared`` are the configured fields of the last apply; None after an import.
    ``approval`` exists only between the plan and the apply of an update, ``successor`` and
    ``plan_log`` between those of a replacement or deletion.
    """

    cluster: str
    tenant: str | None
    revision: str
    caller: str
    view: Fields | None = None
    declared: Fields | None = None
    approval: Approval | None = None
    successor: Successor | None = None
    plan_log: str = ""

    def without_plan(self) -> Private:
        return replace(self, approval=None, successor=None, plan_log="")

    def encode(self) -> bytes:
        return zlib.compress(msgspec.json.encode(self))

    @staticmethod
    def decode(data: bytes) -> Private:
        if not data:
            raise ClientError(
                "the state lacks the provider's private data for this resource",
                "remove the resource with terraform state rm, and import it again",
            )
        return msgspec.json.decode(zlib.decompress(data), type=Private)


def transport_for(settings: Fields, invocation: Invocation) -> Transport:
    """Return a transport for the provider block, the environment or the CLI's saved login."""
    environ = dict(invocation.environ)
    if settings.get("context"):  # Otherwise the variables would send all aliases to one cluster.
        environ = without(environ, *_VARIABLES.values())
    for name, variable in _VARIABLES.items():
        if value := settings.get(name):
            environ[variable] = ",".join(map(str, value)) if isinstance(value, list) else value
    return Invocation(environ, invocation.terminal, invocation.rng).transport


class Cluster:
    """The cluster of one provider block. Raises ClientError if its release is not supported."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self._inventories: dict[str | None, Inventory] = {}
        version = transport.check_version()
        self.release_note = ""
        if release_of(version) != release_of(VERSION):
            self.release_note = (
                f"The cluster runs NovaCron {version}, which lacks some fields and kinds of "
                f"{VERSION}."
            )
        self.id = transport.cell_id() or self._own_id()

    def _own_id(self) -> str:
        inventory = self.inventory("")
        # Each id names its cluster. Only the admin token has none, and it may read /cluster.
        some_id: str = inventory.me["id"] or inventory.send("GET", "/cluster")["id"]
        return some_id[-(CELL_LENGTH + UNIQUE_LENGTH) : -UNIQUE_LENGTH]

    def inventory(self, tenant: str | None) -> Inventory:
        """Return a tenant's objects; all resources share the lists until the next change."""
        return self._inventories.setdefault(tenant, Inventory(self.transport, tenant))

    def forget_lists(self) -> None:
        self._inventories = {}

    def private_for(self, inventory: Inventory) -> Private:
        """Return the private data of an object that has just been created or found."""
        return Private(
            cluster=self.id,
            tenant=inventory.me["tenant"],
            revision=self.transport.revision,
            caller=_caller(inventory.me),
        )

    def inventory_of(self, private: Private) -> Inventory:
        """Return the inventory that has a resource's object. Raises ClientError."""
        if private.cluster != self.id:
            raise ClientError(
                f"the object is in the cluster {private.cluster}, but the provider is connected "
                f"to {self.id}",
                "check the provider's endpoints, cell and context",
            )
        # An object of the whole cluster outlives the tenant in which it was created.
        is_of_cluster = private.view is not None and not private.view.get("tenant")
        return self.inventory(None if is_of_cluster else private.tenant)

    def fetch(self, kind: Kind, object_id: str, private: Private) -> Fields | None:
        """Return an object, or None if it is certain that it was deleted. Raises ClientError."""
        inventory = self.inventory_of(private)
        # A replica that has not seen the creation yet has to catch up first.
        self.transport.continue_from(private.revision)
        try:
            view = inventory.get(kind.name, object_id)
        except ApiError as error:
            if error.problem.code != "not_found" or not inventory.tenant:
                raise
            # Only roles of the whole cluster can tell a deleted tenant from a forbidden one.
            if self.inventory("").me["cluster_role"]:
                return None
            raise ClientError(f"{error.message} for this login", _FORGET_HINT) from error
        if view is None and not _would_see(inventory.me, private):
            raise ClientError(
                f"{kind.name} {object_id} is deleted, or hidden from {inventory.me['name']}",
                f"use the login that created it; {_FORGET_HINT}",
            )
        return view


def _caller(me: Fields) -> str:
    return f"{me['id'] or me['name']} {me['cluster_role']}"


def _would_see(me: Fields, private: Private) -> bool:
    """Return whether the API would show an object: it answers 404 for those that it hides."""
    view = private.view or {}
    is_of_whole_tenant = view.get("tenant") and "owner" not in view
    return bool(
        is_of_whole_tenant or me["cluster_role"] == "cluster-admin" or _caller(me) == private.caller
    )
