"""Makes a cluster with the outside network public, in which the tenant red has a router."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from shared.model import Vm
from tests.worlds.api.world import new_vm
from tests.worlds.features.ovn_api_world import OvnApiWorld
from tests.worlds.features.routing import PUBLIC, WAN


class RoutingApiWorld(OvnApiWorld):
    async def furnish(self) -> None:
        """Create public, the router edge at 192.0.2.10, and its network app (10.0.0.0/24)."""
        public = {"name": "public", "uplink": WAN.name, **PUBLIC}
        await self.call("POST networks", public, by="default")
        await self.call("POST routers", {"name": "edge", "outside": "public"})
        await self.overlay("app", subnet="10.0.0.0/24", router="edge")

    async def group(self, name: str, *allow: str, **fields: Any) -> Any:
        return await self.call("POST security-groups", {"name": name, "allow": allow, **fields})

    async def member(self, name: str, *groups: str, network: str = "app", **labels: str) -> Vm:
        """Create a running VM with one NIC."""
        body = new_vm(name, nics=[{"network": network, "groups": groups}]) | {"labels": labels}
        self.run((await self.call("POST vms", body))["target"], self.node_id)
        return self.vm(name)

    async def conflict(self, request: str, body: Any = None, *, by: str = "red") -> str:
        return str((await self.call(request, body, by=by, status=409))["detail"])

    def as_release_0_6(self) -> None:
        cluster = self.state.cluster()
        self.state.put(replace(cluster, schema_level=STORAGE_LEVEL), self.state.revision)
