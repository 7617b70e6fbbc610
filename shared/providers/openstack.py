"""Translates the calls of ``CloudApi`` to OpenStack: Nova, Cinder and Neutron."""

from __future__ import annotations

import base64
import contextlib
import ipaddress
from urllib.parse import quote

from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import CloudDisk, InstanceState
from shared.providers.openstack_calls import (
    COMPUTE,
    MICROVERSION,
    NETWORK,
    VOLUMES,
    Json,
    Refusal,
    parsed,
)
from shared.providers.openstack_images import GlanceImages
from shared.providers.port import (
    TAG,
    Identity,
    Instance,
    NewInstance,
    PowerAction,
    Resource,
    Resources,
    ResourceType,
)
from shared.providers.transport import (
    Reply,
    public_message,
)
from shared.records.clouds import InstanceType

SERIAL_LINES = 2000
# The statuses that count as stopped, and the action that starts such a server.
_STARTS = {
    "SHUTOFF": "os-start",
    "PAUSED": "unpause",
    "SUSPENDED": "resume",
    "SHELVED": "unshelve",
    "SHELVED_OFFLOADED": "unshelve",
}
_RUNNING = ("ACTIVE", "REBOOT", "HARD_REBOOT", "MIGRATING", "PASSWORD", "RESCUE")
_STATES = {
    **dict.fromkeys(_RUNNING, InstanceState.RUNNING),
    **dict.fromkeys(_STARTS, InstanceState.STOPPED),
    "BUILD": InstanceState.PENDING,
    "ERROR": InstanceState.ERROR,
    # It can be restored, and holds its volumes, until the provider reclaims it.
    "SOFT_DELETED": InstanceState.TERMINATING,
    "DELETED": InstanceState.GONE,
}
_TASKS = {
    **dict.fromkeys(("powering-on", "unpausing", "resuming", "unshelving"), InstanceState.PENDING),
    **dict.fromkeys(("deleting", "soft-deleting"), InstanceState.TERMINATING),
    "spawning": InstanceState.PENDING,
    "powering-off": InstanceState.STOPPING,
}
_MANAGERS = {
    "metering.server_group": "the Heat scaling group",
    "metering.AutoScalingGroupName": "the Heat scaling group",
    "metering.stack": "the Heat stack",
    "cluster_node_id": "the Senlin node",
}


class OpenStack(GlanceImages):
    def identify(self) -> Identity:
        self._token, missing = "", []
        for path, rule in (("/servers/detail", "servers:detail"), ("/flavors/detail", "flavors")):
            try:
                reply = self._send("GET", f"{path}?limit=1", None, COMPUTE)
                parsed(reply, "GET")
                _check_microversion(reply)
            except Refusal as error:
                if error.status != 403:
                    raise
                missing.append(f"os_compute_api:{rule}")
        if {role["name"] for role in self._login.get("roles", ())} == {"reader"}:
            missing.append("role:member")
        changes = ("create", "start", "stop", "reboot", "delete")
        untested = (*(f"servers:{c}" for c in changes), "server-metadata", "os-console-output")
        return Identity(
            account=self._login["project"]["id"],
            region=self._region,
            missing=tuple(missing),
            untested=tuple(f"os_compute_api:{rule}" for rule in untested),
        )

    def instances(self) -> tuple[Instance, ...]:
        return self._described(self.servers())

    def instance(self, instance_id: str) -> Instance | None:
        server = self.get("server", instance_id)
        return None if server is None else self._described([server])[0]

    def resources(self) -> Resources:
        items: list[Resource] = []
        unlisted = {}
        for kind, service, path, key in (
            (ResourceType.DISK, VOLUMES, "/volumes/detail", "volumes"),
            (ResourceType.SNAPSHOT, VOLUMES, "/snapshots/detail", "snapshots"),
            (ResourceType.ADDRESS, NETWORK, "/v2.0/floatingips", "floatingips"),
        ):
            try:
                items += [_resource(kind, item) for item in self._list(path, key, service)]
            except CloudRefused as error:
                unlisted[kind] = str(error)
        try:
            items += self._tagged_images()
        except (CloudRefused, CloudUnreachable) as error:
            unlisted.setdefault(ResourceType.SNAPSHOT, str(error))
        return Resources(tuple(items), unlisted)

    def disk(self, disk_id: str) -> Resource | None:
        volume = self.get("volume", disk_id, VOLUMES)
        if volume is None or volume["status"] == "deleted":
            return None
        return _resource(ResourceType.DISK, volume)

    def types(self, names: tuple[str, ...]) -> tuple[InstanceType, ...]:
        flavors = self._flavors()
        diskless = [name for name in names if name in flavors and not flavors[name]["disk"]]
        volume_type = self._default_volume_type(diskless[0]) if diskless else ""
        return tuple(
            InstanceType(
                name=name,
                vcpus=f["vcpus"],
                memory_mib=f["ram"],
                root_gib=f["disk"] or None,
                disk_type="" if f["disk"] else volume_type,
            )
            for name in names
            if (f := flavors.get(name))
        )

    def image_disks(self, image: str) -> tuple[CloudDisk, ...]:
        return ()

    def create(self, new: NewInstance) -> str:
        if len({frozenset(nic.groups) for nic in new.nics}) > 1:
            raise CloudRefused(
                "Nova applies the same security groups to all NICs; map all of the VM's networks "
                "with the same groups"
            )
        if (flavor := self._flavors().get(new.type)) is None:
            raise CloudRefused(f"the flavor {new.type} does not exist")
        if flavor["disk"] and len(new.disks_gib) > 1:
            raise CloudRefused(f"a VM with the flavor {new.type} has only that flavor's disk")
        server = {
            "name": new.name,
            **({"imageRef": new.image} if flavor["disk"] else _new_volumes(new)),
            "flavorRef": flavor["id"],
            "metadata": {TAG: new.tag},
            "networks": [{"uuid": nic.network} for nic in new.nics] or "none",
        }
        if new.user_data:
            server["user_data"] = base64.b64encode(new.user_data).decode()
        if new.nics and new.nics[0].groups:
            server["security_groups"] = [{"name": group} for group in new.nics[0].groups]
        return str(self.call("POST", "/servers", {"server": server})["server"]["id"])

    def power(self, instance_id: str, action: PowerAction) -> None:
        if (server := self.get("server", instance_id)) is None:
            raise CloudRefused(f"the instance {instance_id} does not exist")
        body: Json = {"reboot": {"type": "SOFT"}}
        reached: tuple[InstanceState, ...] = ()
        if action is PowerAction.START:
            body = {_STARTS.get(server["status"], "os-start"): None}
            reached = (InstanceState.RUNNING, InstanceState.PENDING)
        elif action is not PowerAction.REBOOT:
            # Nova has one stop: it asks the guest, and cuts the power after a timeout.
            body, reached = {"os-stop": None}, (InstanceState.STOPPED, InstanceState.STOPPING)
        try:
            self.call("POST", f"/servers/{instance_id}/action", body)
        except Refusal as error:
            server = self.get("server", instance_id) if error.status == 409 else None
            if server is None or _state(server) not in reached:
                raise

    def set_tag(self, instance_id: str, tag: str | None) -> None:
        path = f"/servers/{instance_id}/metadata/{TAG}"
        if tag is not None:
            self.call("PUT", path, {"meta": {TAG: tag}})
        elif (server := self.get("server", instance_id)) and TAG in server["metadata"]:
            self._untag_volumes(server)
            self.call("DELETE", path)

    def delete(self, instance_id: str) -> None:
        # Deleting a soft-deleted server again would postpone its reclaim.
        server = self.get("server", instance_id)
        if server is not None and server["status"] != "SOFT_DELETED":
            self._tag_volumes(server)
            self._by_id("DELETE", "server", instance_id, COMPUTE)

    def delete_disk(self, disk_id: str) -> None:
        volume = self.get("volume", disk_id, VOLUMES)
        if volume is not None and volume["status"] not in ("deleting", "deleted"):
            self._by_id("DELETE", "volume", disk_id, VOLUMES)

    def serial_log(self, instance_id: str) -> bytes:
        body = {"os-getConsoleOutput": {"length": SERIAL_LINES}}
        output = self.call("POST", f"/servers/{instance_id}/action", body)["output"]
        return str(output or "").encode(errors="replace")

    def upload_obstacles(self, type_name: str, uefi: bool) -> tuple[str, ...]:
        """Nova does not tell which firmware its hosts have."""
        obstacles = list(self.image_obstacles())
        if (flavor := self._flavors().get(type_name)) is None:
            return (*obstacles, f"the flavor {type_name} does not exist: map another one")
        with contextlib.suppress(Refusal):
            path = f"/flavors/{quote(flavor['id'], safe='')}/os-extra_specs"
            if is_arm(self.call("GET", path)["extra_specs"]):
                obstacles.append(f"{type_name} has no x86-64 processor: map another flavor")
        return (*obstacles, *self._quota_obstacles())

    def servers(self) -> list[Json]:
        return self._list("/servers/detail", "servers")

    def _default_volume_type(self, flavor: str) -> str:
        """Without Cinder, volumes could neither be priced nor their deletion be confirmed."""
        try:
            return str(self.call("GET", "/types/default", service=VOLUMES)["volume_type"]["name"])
        except CloudRefused as error:
            if isinstance(error, Refusal) and error.not_found:
                return ""
            raise CloudRefused(
                f"the flavor {flavor} has no disk, so its VMs need volumes: {error}"
            ) from None

    def _tag_volumes(self, server: Json) -> None:
        """Tag the volumes that go with a server that boots from one: Nova may leave them behind,
        and it creates them without metadata.
        """
        tag = server["metadata"].get(TAG)
        for volume in _attached(server) if tag and not server.get("image") else ():
            if volume.get("delete_on_termination"):
                path = f"/volumes/{quote(volume['id'], safe='')}/metadata/{TAG}"
                with contextlib.suppress(CloudRefused):
                    self.call("PUT", path, {"meta": {TAG: tag}}, VOLUMES)

    def _untag_volumes(self, server: Json) -> None:
        for attached in () if server.get("image") else _attached(server):
            with contextlib.suppress(CloudRefused):
                volume = self.disk(quote(attached["id"], safe=""))
                if volume is not None and volume.tag == server["metadata"][TAG]:
                    self.call("DELETE", f"/volumes/{volume.id}/metadata/{TAG}", service=VOLUMES)

    def _described(self, servers: list[Json]) -> tuple[Instance, ...]:
        volumes: list[Json] = []
        if any(_attached(server) for server in servers):
            try:
                volumes = self._list("/volumes/detail", "volumes", VOLUMES)
            except CloudRefused:
                volumes = []  # the disks are still named, without a type or size
        by_id = {volume["id"]: volume for volume in volumes}
        return tuple(_instance(server, by_id) for server in servers)

    def _flavors(self) -> dict[str, Json]:
        return {flavor["name"]: flavor for flavor in self._list("/flavors/detail", "flavors")}


def _check_microversion(reply: Reply) -> None:
    """A Nova that ignores the microversion creates servers whose listing cannot be read."""
    names = ("openstack-api-version", "x-openstack-nova-api-version")
    if not any(reply.headers.get(name, "").endswith(MICROVERSION) for name in names):
        raise CloudNotAsked(
            f"the compute service does not answer with microversion {MICROVERSION}: it needs "
            "OpenStack Pike or newer, and its proxy must pass the header OpenStack-API-Version"
        )


def _new_volumes(new: NewInstance) -> Json:
    """Return the part of a creation that makes each disk a volume; the first has the image."""
    volumes: list[Json] = [
        {
            "source_type": "blank",
            "destination_type": "volume",
            "volume_size": size_gib,
            "delete_on_termination": True,
        }
        for size_gib in new.disks_gib
    ]
    volumes[0] |= {"source_type": "image", "uuid": new.image, "boot_index": 0}
    return {"block_device_mapping_v2": volumes}


def _attached(server: Json) -> list[Json]:
    return list(server.get("os-extended-volumes:volumes_attached", ()))


def _state(server: Json) -> InstanceState:
    state = _STATES.get(server["status"], InstanceState.UNKNOWN)
    if state is InstanceState.GONE:
        return state
    return _TASKS.get(server.get("OS-EXT-STS:task_state") or "", state)


def _instance(server: Json, volumes: dict[str, Json]) -> Instance:
    status, flavor, tags = server["status"], server["flavor"], server["metadata"]
    detail = "" if status in ("ACTIVE", "SHUTOFF", "BUILD") else status
    if status == "ERROR" and "fault" in server:
        detail = public_message(status, server["fault"]["message"])
    ips = [ip for network in server["addresses"].values() for ip in network]
    # A fixed address on a public network is part of the instance's price.
    floating = [ip["addr"] for ip in ips if ip.get("OS-EXT-IPS:type") == "floating"]
    addresses = dict.fromkeys(ip["addr"] for ip in ips)
    return Instance(
        id=server["id"],
        name=server["name"],
        state=_state(server),
        detail=detail,
        type=flavor["original_name"],
        vcpus=flavor["vcpus"],
        memory_mib=flavor["ram"],
        tags=tags,
        disks=tuple(
            CloudDisk(
                id=volume["id"],
                type=volumes.get(volume["id"], {}).get("volume_type") or "",
                size_gib=volumes.get(volume["id"], {}).get("size", 0),
                deleted_with_vm=volume.get("delete_on_termination", False),
            )
            for volume in _attached(server)
        ),
        addresses=tuple(
            sorted(addresses, key=lambda a: (a in floating, ipaddress.ip_address(a).is_global))
        ),
        public_addresses=tuple(floating),
        managed_by=manager_of(server),
        image=(server.get("image") or {}).get("id", ""),
    )


def manager_of(server: Json) -> str:
    """Return the service that would replace a server; empty if there is none."""
    tags = server["metadata"]
    return next((f"{what} {tags[k]}" for k, what in _MANAGERS.items() if k in tags), "")


def is_arm(extra_specs: Json) -> bool:
    return any(
        "aarch64" in f"{name}={value}".lower() and value != "forbidden"
        for name, value in extra_specs.items()
    )


def _resource(kind: ResourceType, item: Json) -> Resource:
    attachment: Json = next(iter(item.get("attachments", ())), {})
    port = item.get("port_details") or {}
    return Resource(
        kind=kind,
        id=item["id"],
        name=item.get("floating_ip_address") or item.get("name") or "",
        type=item.get("volume_type") or "",
        size_gib=item.get("size") or 0,
        tag=(item.get("metadata") or {}).get(TAG, ""),
        instance=attachment.get("server_id") or port.get("device_id") or "",
    )
