"""Calls the provider's methods in the order in which Terraform does, without Terraform."""

from __future__ import annotations

import json
import random
from copy import deepcopy
from typing import Any

import msgpack

from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.terminal import Terminal
from controlplane.cli.terraform import plugin_pb2 as pb
from controlplane.cli.terraform.provider import Provider
from controlplane.cli.terraform.values import is_unknown, unknown_paths
from sdk.objects import Inventory, Shape
from sdk.objects.shapes import FieldPath, value_at
from tests.integration import replica_api

SPEC = replica_api.new_vm("")["spec"]


class Failed(Exception):
    """The errors of a call, each as ``attribute: summary: detail``."""


def configured(value: Any, shape: Shape) -> Any:
    """Return a value with null for each attribute that it lacks."""
    if value is None or is_unknown(value):
        return value
    if shape.type == "object":
        return {name: configured(value.get(name), inner) for name, inner in shape.fields.items()}
    return [configured(item, shape.item) for item in value] if shape.type == "array" else value


class Run:
    """One run of Terraform with its provider process."""

    def __init__(self, environ: dict[str, str], **settings: Any) -> None:
        self.provider = Provider(Invocation(environ, Terminal(), random.Random()))
        self.warnings: list[str] = []
        self.check(
            self.provider.configure(
                pb.ConfigureRequest(config={"msgpack": msgpack.packb(settings)})
            )
        )

    def api(self, method: str, path: str, body: Any = None, tenant: str | None = None) -> Any:
        """Act as another user would, and wait for the result."""
        transport = self.provider.cluster.transport
        answer = Inventory(transport, tenant).send(method, path, body)
        return transport.wait(answer["id"], tenant=tenant) if "target_kind" in answer else answer

    def check(self, response: Any) -> Any:
        errors = []
        for item in response.diagnostics:
            attribute = "".join(step.attribute for step in item.path.steps)
            text = f"{attribute}: {item.summary}: {item.detail}"
            (errors if item.severity == pb.Diagnostic.ERROR else self.warnings).append(text)
        if errors:
            raise Failed("\n".join(errors))
        return response


class Instance:
    """A resource with its saved state; ``run`` is the present run.

    ``ignored`` are the paths in its ``ignore_changes``.
    """

    def __init__(self, run: Run, kind: str, **config: Any) -> None:
        self.run = run
        self.type = run.provider.types[f"novacron_{kind}"]
        self.config: dict[str, Any] | None = config
        self.state: Any = None
        self.private = self._planned_private = b""
        self.replacing: list[str] = []
        self.ignored: list[FieldPath] = []

    def adopt(self, reference: str) -> None:
        request = pb.ImportRequest(type_name=self.type.name, id=reference)
        (imported,) = self.run.check(self.run.provider.import_resource(request)).resources
        self._save(imported)

    def refresh(self) -> Any:
        provider, name = self.run.provider, self.type.name
        stored = json.dumps(msgpack.unpackb(self.type.encode(self.state).msgpack)).encode()
        state = provider.upgrade(pb.UpgradeRequest(type_name=name, state={"json": stored})).state
        self._save(provider.read(pb.ReadRequest(type_name=name, state=state, private=self.private)))
        return self.state

    def plan(self, **changes: Any) -> Any:
        """Edit the configuration, refresh, and return the planned state."""
        provider = self.run.provider
        if self.config is not None:
            self.config |= changes
            request = pb.ConfigRequest(type_name=self.type.name, config=self._request().config)
            self.run.check(provider.validate(request))
        if self.state is not None:
            self.refresh()
        return self.plan_without_refresh()

    def plan_without_refresh(self) -> Any:
        config = deepcopy(configured(self.config, self.type.shape))
        for path in self.ignored if self.state and config else ():
            parent, prior = value_at(config, path[:-1]), value_at(self.state, path)
            parent[path[-1]] = prior
            if prior is None and self.type.shape.at(*path[:-1]).type == "map":
                del parent[path[-1]]
        request = self._request()
        request.config.CopyFrom(self.type.encode(config))
        response = self.run.check(self.run.provider.plan(request))
        self.replacing = [path.steps[0].attribute for path in response.requires_replace]
        self._planned_private = response.private
        if self.replacing:
            request = self._request()
            request.prior.CopyFrom(self.type.encode(None))
            request.private = response.private
            shown = len(self.run.warnings)
            self._planned_private = self.run.check(self.run.provider.plan(request)).private
            del self.run.warnings[shown:]  # Terraform drops those of this call.
        return self.type.decode(response.planned)

    def is_unchanged(self, **changes: Any) -> bool:
        return self.plan(**changes) == self.state

    def apply(self, **changes: Any) -> Instance:
        self.plan(**changes)
        return self.apply_saved_plan()

    def apply_saved_plan(self) -> Instance:
        """Plan again without a refresh, and apply with the configuration as it is written."""
        planned = self.plan_without_refresh()
        assert not self.replacing
        if planned == self.state:
            return self
        request = self._request(planned)
        request.private = self._planned_private
        self._save(self.run.provider.apply(request))
        assert not list(unknown_paths(self.state))
        return self

    def destroy_as_planned(self) -> None:
        """Apply a planned deletion, or the first half of a planned replacement."""
        request = self._request()
        request.private = self._planned_private
        self._save(self.run.provider.apply(request))

    def destroy(self) -> None:
        self.config = None
        self.apply()

    def _request(self, planned: Any = None) -> pb.ChangeRequest:
        values = {"prior": self.state, "planned": planned}
        values["config"] = configured(self.config, self.type.shape)
        encoded = {name: self.type.encode(value) for name, value in values.items()}
        return pb.ChangeRequest(type_name=self.type.name, private=self.private, **encoded)

    def _save(self, response: Any) -> None:
        """Terraform saves the state of a response also if it has errors."""
        self.state, self.private = self.type.decode(response.state), response.private
        if hasattr(response, "diagnostics"):
            self.run.check(response)


def new_vm(run: Run, name: str, **config: Any) -> Instance:
    return Instance(run, "vm", **{"name": name, "spec": SPEC} | config)
