"""Reads what surrounds the VMs of a source: folders, datastores, port groups, hosts and roles."""

from __future__ import annotations

from collections import Counter
from typing import Any
from urllib.parse import unquote

from pyVmomi import vim

from shared.runtime.clock import SystemClock
from vault.vsphere import licences
from vault.vsphere.session import Properties, Session

_NAMED = ["name", "parent"]
_DEPTH_MAX = 64
# Editions of the free ESXi, whose API only reads.
_FREE_EDITIONS = ("esxBasic", "esx.hypervisor")


class Inventory:
    def __init__(self, session: Session) -> None:
        content = session.content
        paths = {
            vim.Folder: _NAMED,
            vim.Datacenter: _NAMED,
            vim.VirtualApp: ["name", "parentFolder", "parentVApp"],
            vim.Datastore: [*_NAMED, "summary.type", "effectiveRole"],
            vim.dvs.DistributedVirtualPortgroup: ["name", "key"],
        }
        self._objects = session.read_all(paths)
        groups = [one for one in self._objects.values() if "key" in one]
        counts = Counter(group["name"] for group in groups)
        # Names are unique only within a datacenter.
        self.port_groups = {
            one["key"]: unquote(one["name"]) + f"/{one['key']}" * (counts[one["name"]] > 1)
            for one in groups
        }
        self._roles = {
            role.roleId: set(role.privilege) for role in content.authorizationManager.roleList
        }
        self.is_free = False
        self.licence_risk: tuple[str, str] | None = None
        # vCenter disconnects a host whose licence has expired.
        if content.about.apiType == "HostAgent":
            manager = content.licenseManager
            wanted = {vim.LicenseManager: ["licenses", "evaluation"]}
            try:
                read = session.read([manager], wanted).get(manager, {})
            except vim.fault.NoPermission:
                read = {}  # The first refused change tells whether the licence is free.
            held = read.get("licenses", ())
            self.is_free = any(one.editionKey.startswith(_FREE_EDITIONS) for one in held)
            self.licence_risk = licences.start_risk(
                held, read.get("evaluation"), SystemClock().now()
            )

    def path_of(self, properties: Properties) -> str:
        """Return an inventory path, such as ``/Berlin/vm/shop/web``."""
        return "".join(f"/{one['name']}" for _, one in self._trail(None, properties))

    def locate(self, file_name: str, candidates: list[Any]) -> tuple[dict[str, str], Properties]:
        """Return the place of ``[datastore] path``, and that datastore; both empty if it is hidden.

        ``candidates`` are a VM's datastores: other datacenters may have one of the same name. A
        name may contain brackets.
        """
        for datastore in candidates:
            found = self._objects.get(datastore, {"name": ""})
            for name in (found["name"], unquote(found["name"])):
                if file_name.startswith(prefix := f"[{name}] "):
                    trail = self._trail(datastore, found)
                    kinds = [isinstance(one, vim.Datacenter) for one, _ in trail]
                    depth = kinds.index(True) + 1 if any(kinds) else 0
                    datacenter = "/".join(one["name"] for _, one in trail[:depth])
                    path = file_name.removeprefix(prefix)
                    return {"datacenter": datacenter, "datastore": name, "path": path}, found
        return {}, {}

    def lacking(self, properties: Properties, *privileges: str) -> list[str]:
        """Return those of some privileges that the user lacks on an object."""
        roles = [self._roles.get(role, set()) for role in properties.get("effectiveRole", ())]
        return [name for name in privileges if not any(name in role for role in roles)]

    def _trail(self, start: Any, properties: Properties) -> list[tuple[Any, Properties]]:
        trail = [(start, properties)]
        while len(trail) < _DEPTH_MAX:
            own = trail[0][1]
            parent = own.get("parentVApp") or own.get("parentFolder") or own.get("parent")
            if parent not in self._objects:
                break
            trail.insert(0, (parent, self._objects[parent]))
        return trail
