"""Answers Terraform's calls: decodes them, and reports each failure as a diagnostic."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from functools import partial

import msgpack
from msgspec.structs import replace

from controlplane.cli.core.invocation import Invocation
from controlplane.cli.terraform import planning
from controlplane.cli.terraform import plugin_pb2 as pb
from controlplane.cli.terraform.cluster import Cluster, Private, transport_for
from controlplane.cli.terraform.diagnostics import Diagnostics
from controlplane.cli.terraform.journal import CreationJournal
from controlplane.cli.terraform.plan_log import PlanLog
from controlplane.cli.terraform.plugin_server import Method
from controlplane.cli.terraform.preflight import CREATED, DESTROYS, Preflight
from controlplane.cli.terraform.resources import Resource, Stored
from controlplane.cli.terraform.schema import ResourceType, provider_schema
from controlplane.cli.terraform.values import unknown_paths
from sdk.errors import ClientError
from sdk.objects import KINDS, Kind
from sdk.objects.shapes import FieldPath, Fields


class Provider:
    """One provider block. Terraform calls its methods from several threads."""

    def __init__(self, invocation: Invocation, kinds: Mapping[str, Kind] = KINDS) -> None:
        self.stopping = threading.Event()
        self.journal = CreationJournal(invocation.environ)
        self.plan_log = PlanLog(invocation.environ, invocation.rng)
        self.types = {resource.name: resource for resource in map(ResourceType, kinds.values())}
        self._invocation = invocation
        self._cluster: Cluster | None = None

    @property
    def cluster(self) -> Cluster:
        if self._cluster is None:
            raise ClientError(
                "the provider's settings are not known before the apply",
                "first apply what they depend on, with -target",
            )
        return self._cluster

    def methods(self) -> dict[str, Method]:
        return {
            "GetProviderSchema": (pb.Empty, self.schema),
            "ValidateProviderConfig": (pb.Empty, lambda _: pb.Empty()),
            "ValidateDataResourceConfig": (pb.Empty, lambda _: pb.Empty()),
            "ValidateResourceConfig": (pb.ConfigRequest, self.validate),
            "ConfigureProvider": (pb.ConfigureRequest, self.configure),
            "UpgradeResourceState": (pb.UpgradeRequest, self.upgrade),
            "ReadResource": (pb.ReadRequest, self.read),
            "PlanResourceChange": (pb.ChangeRequest, self.plan),
            "ApplyResourceChange": (pb.ChangeRequest, self.apply),
            "ImportResourceState": (pb.ImportRequest, self.import_resource),
            "ReadDataSource": (pb.ConfigRequest, self.read_data_source),
            "StopProvider": (pb.Empty, self.stop),
        }

    def schema(self, _: pb.Empty) -> pb.SchemaResponse:
        return pb.SchemaResponse(
            provider=provider_schema(),
            resources={name: resource.resource_schema() for name, resource in self.types.items()},
            data_sources={name: resource.data_schema() for name, resource in self.types.items()},
            capabilities={"plan_destroy": True, "schema_is_cacheable": True},
        )

    def validate(self, request: pb.ConfigRequest) -> pb.Diagnostics:
        resource, diagnostics = self._begin(request.type_name)
        planning.validate(resource, resource.decode(request.config), diagnostics)
        return pb.Diagnostics(diagnostics=diagnostics.items)

    def configure(self, request: pb.ConfigureRequest) -> pb.Diagnostics:
        settings, diagnostics = msgpack.unpackb(request.config.msgpack), Diagnostics()
        # New resources can be planned without a connection. The saved login must not stand in.
        if not list(unknown_paths(settings)):
            with diagnostics.reporting("Cannot connect to NovaCron"):
                self._cluster = Cluster(transport_for(settings, self._invocation))
        return pb.Diagnostics(diagnostics=diagnostics.items)

    def upgrade(self, request: pb.UpgradeRequest) -> pb.StateResponse:
        """Convert a saved state; Terraform does this before any other use of a resource."""
        resource = self.types[request.type_name]
        state = resource.upgraded(request.state.json)
        self.journal.mark_managed(state["id"])
        return pb.StateResponse(state=resource.encode(state))

    def read(self, request: pb.ReadRequest) -> pb.StateResponse:
        resource, diagnostics = self._begin(request.type_name)
        state, private = request.state, request.private
        with diagnostics.reporting(f"Cannot read the {resource.kind.name}"):
            prior = Stored(resource.decode(state), Private.decode(private))
            state, private = _encode(resource, self._serve(resource, diagnostics).refresh(prior))
        return pb.StateResponse(state=state, private=private, diagnostics=diagnostics.items)

    def plan(self, request: pb.ChangeRequest) -> pb.PlanResponse:
        resource, diagnostics = self._begin(request.type_name)
        prior, config = resource.decode(request.prior), resource.decode(request.config)
        planned, planned_private = None, request.private
        replacing: list[FieldPath] = []
        with diagnostics.reporting(f"Cannot plan the {resource.kind.name}"):
            if config is None:
                planning.check_deletion(resource, prior or {}, diagnostics)
                planned_private = self._plan_deletion(resource, prior, request.private, diagnostics)
            elif prior is None:
                planned = planning.plan_creation(resource, config, diagnostics)
                planned_private = self._check_new(resource, config, request.private, diagnostics)
            else:
                private = Private.decode(request.private)
                change = planning.Change(self.cluster, resource, prior, config, private)
                change.check(diagnostics)
                planned, replacing = change.plan()
                if not (replacing or diagnostics.has_errors):
                    self._preflight(resource, diagnostics).check_update(change, config)
                elif change.view is not None and not diagnostics.has_errors:
                    # Of its second call for a replacement, Terraform shows only the errors.
                    found = Diagnostics(resource)
                    self._preflight(resource, found).check_replacement(config, private, change.view)
                    diagnostics.items += found.warnings
                approval = None if replacing or planned == prior else change.approval()
                planned_private = replace(private, view=change.view, approval=approval).encode()
        return pb.PlanResponse(
            planned=resource.encode(planned),
            requires_replace=map(resource.attribute_path, replacing),
            private=planned_private,
            diagnostics=diagnostics.items,
        )

    def _plan_deletion(
        self, resource: ResourceType, prior: Fields | None, private: bytes, diagnostics: Diagnostics
    ) -> bytes:
        if self._cluster is None or prior is None or not private or diagnostics.has_errors:
            return private
        old = Private.decode(private).without_plan()
        self._preflight(resource, diagnostics).check_deletion(old, prior["id"])
        return replace(old, plan_log=self.plan_log.id).encode()

    def _check_new(
        self, resource: ResourceType, config: Fields, private: bytes, diagnostics: Diagnostics
    ) -> bytes:
        """Terraform plans a replacement as a creation too, with the old object's private data."""
        if self._cluster is None or diagnostics.has_errors:
            return private
        old = Private.decode(private) if private else None
        preflight = self._preflight(resource, diagnostics)
        if old is None or old.view is None:
            preflight.check_creation(config)
            return private
        planning.check_deletion(resource, old.view, diagnostics)
        successor = preflight.check_replacement(config, old, old.view)
        return replace(old, successor=successor, plan_log=self.plan_log.id).encode()

    def apply(self, request: pb.ChangeRequest) -> pb.ApplyResponse:
        resource, diagnostics = self._begin(request.type_name)
        prior, planned, config = map(
            resource.decode, (request.prior, request.planned, request.config)
        )
        verb = "create" if prior is None else "delete" if planned is None else "update"
        state, private = resource.encode(prior), request.private
        with diagnostics.reporting(f"Cannot {verb} the {resource.kind.name}"):
            served, result = self._serve(resource, diagnostics), None
            if prior is None:
                result = served.create(planned, config, self.journal)
                name = config[resource.kind.identity] or ""
                self.plan_log.add(CREATED, resource.kind.name, name)
            elif planned is None:
                plan = Private.decode(private)
                private = plan.without_plan().encode()
                if plan.successor is not None:
                    preflight = self._preflight(resource, diagnostics)
                    preflight.check_successor(plan.successor, prior["id"])
                if diagnostics.has_errors:
                    result = Stored(prior, plan.without_plan())
                else:
                    is_destroyed = partial(self.plan_log.had, plan.plan_log, DESTROYS)
                    served.delete(Stored(prior, plan), is_destroyed)
            else:
                planned_private = Private.decode(private)
                stored = Stored(prior, planned_private.without_plan())
                private = stored.private.encode()
                result = served.update(stored, planned, config, planned_private.approval)
            state, private = _encode(resource, result)
        if self._cluster is not None:
            self._cluster.forget_lists()
        return pb.ApplyResponse(state=state, private=private, diagnostics=diagnostics.items)

    def import_resource(self, request: pb.ImportRequest) -> pb.ImportResponse:
        resource, diagnostics = self._begin(request.type_name)
        imported = []
        with diagnostics.reporting(f"Cannot import the {resource.kind.name}"):
            stored = self._serve(resource, diagnostics).adopt(request.id)
            self.journal.mark_managed(stored.state["id"])
            state, private = _encode(resource, stored)
            imported.append({"type_name": resource.name, "state": state, "private": private})
        return pb.ImportResponse(resources=imported, diagnostics=diagnostics.items)

    def read_data_source(self, request: pb.ConfigRequest) -> pb.StateResponse:
        resource, diagnostics = self._begin(request.type_name)
        state = None
        with diagnostics.reporting(f"Cannot read the {resource.kind.name}"):
            state = self._serve(resource, diagnostics).look_up(resource.decode(request.config))
        return pb.StateResponse(state=resource.encode(state), diagnostics=diagnostics.items)

    def stop(self, _: pb.Empty) -> pb.Empty:
        self.stopping.set()
        return pb.Empty()

    def _begin(self, type_name: str) -> tuple[ResourceType, Diagnostics]:
        resource = self.types[type_name]
        return resource, Diagnostics(resource, self._cluster.release_note if self._cluster else "")

    def _preflight(self, resource: ResourceType, diagnostics: Diagnostics) -> Preflight:
        return Preflight(self.cluster, resource, self.plan_log, diagnostics)

    def _serve(self, resource: ResourceType, diagnostics: Diagnostics) -> Resource:
        return Resource(self.cluster, resource, diagnostics, self.stopping)


def _encode(resource: ResourceType, stored: Stored | None) -> tuple[pb.Value, bytes]:
    if stored is None:
        return resource.encode(None), b""
    return resource.encode(stored.state), stored.private.encode()
