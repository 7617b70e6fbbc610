"""Translates the calls of ``CloudApi`` to OpenStack: Keystone, Nova, Cinder and Neutron."""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import json
from datetime import datetime
from typing import Any
from urllib.parse import quote

from controlplane.features.clouds.port import (
    TAG,
    Account,
    Identity,
    Instance,
    NewInstance,
    PowerAction,
    Resource,
    Resources,
    ResourceType,
)
from controlplane.features.clouds.providers.accounts import credentials_of
from controlplane.features.clouds.providers.openstack_versions import (
    is_version,
    offered_versions,
    split_url,
)
from controlplane.features.clouds.providers.transport import (
    Reply,
    Transport,
    check_account,
    public_message,
)
from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import CloudDisk, InstanceState
from shared.records.clouds import InstanceType

Json = dict[str, Any]

_HEADERS = {"Accept": "application/json", "Content-Type": "application/json"}
# The first microversion (Pike) in which a server includes its flavor's name and size.
_MICROVERSION = "2.47"
_NOVA_VERSION = {"OpenStack-API-Version": f"compute {_MICROVERSION}"}
_COMPUTE, _VOLUMES, _NETWORK = "compute", "block-storage", "network"
_VERSIONS = {_COMPUTE: "v2.1", _VOLUMES: "v3"}
# Cinder's types in a catalog; of several, the last one counts.
_VOLUME_SERVICES = ("volume", "volumev2", _VOLUMES, "volumev3")
# A token is replaced this long before it expires.
TOKEN_MARGIN_S = 120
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


class _Refused(CloudRefused):
    def __init__(self, status: int, fault: str, message: str) -> None:
        super().__init__(public_message(fault, message))
        self.status = status
        # Nova and Cinder also answer 404 for an unknown path; that message has no id.
        self.not_found = message if (status, fault) == (404, "itemNotFound") else ""


class OpenStack:
    def __init__(self, account: Account, transport: Transport) -> None:
        self._account, self._transport = account, transport
        self._key = credentials_of("openstack", account.key)
        self._token, self._expires_s = "", 0.0
        self._login: Json = {}
        self._urls: dict[str, str] = {}
        self._region = account.region

    def identify(self) -> Identity:
        self._token, missing = "", []
        for path, rule in (("/servers/detail", "servers:detail"), ("/flavors/detail", "flavors")):
            try:
                reply = self._send("GET", f"{path}?limit=1", None, _COMPUTE)
                _parsed(reply, "GET")
                _check_microversion(reply)
            except _Refused as error:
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
        return self._described(self._list("/servers/detail", "servers"))

    def instance(self, instance_id: str) -> Instance | None:
        server = self._get("server", instance_id)
        return None if server is None else self._described([server])[0]

    def resources(self) -> Resources:
        items: list[Resource] = []
        unlisted = {}
        for kind, service, path, key in (
            (ResourceType.DISK, _VOLUMES, "/volumes/detail", "volumes"),
            (ResourceType.SNAPSHOT, _VOLUMES, "/snapshots/detail", "snapshots"),
            (ResourceType.ADDRESS, _NETWORK, "/v2.0/floatingips", "floatingips"),
        ):
            try:
                items += [_resource(kind, item) for item in self._list(path, key, service)]
            except CloudRefused as error:
                unlisted[kind] = str(error)
        return Resources(tuple(items), unlisted)

    def disk(self, disk_id: str) -> Resource | None:
        volume = self._get("volume", disk_id, _VOLUMES)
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
            "user_data": base64.b64encode(new.user_data).decode(),
        }
        if new.nics and new.nics[0].groups:
            server["security_groups"] = [{"name": group} for group in new.nics[0].groups]
        return str(self._call("POST", "/servers", {"server": server})["server"]["id"])

    def power(self, instance_id: str, action: PowerAction) -> None:
        if (server := self._get("server", instance_id)) is None:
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
            self._call("POST", f"/servers/{instance_id}/action", body)
        except _Refused as error:
            server = self._get("server", instance_id) if error.status == 409 else None
            if server is None or _state(server) not in reached:
                raise

    def set_tag(self, instance_id: str, tag: str | None) -> None:
        path = f"/servers/{instance_id}/metadata/{TAG}"
        if tag is not None:
            self._call("PUT", path, {"meta": {TAG: tag}})
        elif (server := self._get("server", instance_id)) and TAG in server["metadata"]:
            self._untag_volumes(server)
            self._call("DELETE", path)

    def delete(self, instance_id: str) -> None:
        # Deleting a soft-deleted server again would postpone its reclaim.
        server = self._get("server", instance_id)
        if server is not None and server["status"] != "SOFT_DELETED":
            self._tag_volumes(server)
            self._by_id("DELETE", "server", instance_id, _COMPUTE)

    def delete_disk(self, disk_id: str) -> None:
        volume = self._get("volume", disk_id, _VOLUMES)
        if volume is not None and volume["status"] not in ("deleting", "deleted"):
            self._by_id("DELETE", "volume", disk_id, _VOLUMES)

    def serial_log(self, instance_id: str) -> bytes:
        body = {"os-getConsoleOutput": {"length": SERIAL_LINES}}
        output = self._call("POST", f"/servers/{instance_id}/action", body)["output"]
        return str(output or "").encode(errors="replace")

    def _default_volume_type(self, flavor: str) -> str:
        """Without Cinder, volumes could neither be priced nor their deletion be confirmed."""
        try:
            return str(self._call("GET", "/types/default", service=_VOLUMES)["volume_type"]["name"])
        except CloudRefused as error:
            if isinstance(error, _Refused) and error.not_found:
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
                    self._call("PUT", path, {"meta": {TAG: tag}}, _VOLUMES)

    def _untag_volumes(self, server: Json) -> None:
        for attached in () if server.get("image") else _attached(server):
            with contextlib.suppress(CloudRefused):
                volume = self.disk(quote(attached["id"], safe=""))
                if volume is not None and volume.tag == server["metadata"][TAG]:
                    self._call("DELETE", f"/volumes/{volume.id}/metadata/{TAG}", service=_VOLUMES)

    def _described(self, servers: list[Json]) -> tuple[Instance, ...]:
        volumes: list[Json] = []
        if any(_attached(server) for server in servers):
            try:
                volumes = self._list("/volumes/detail", "volumes", _VOLUMES)
            except CloudRefused:
                volumes = []  # the disks are still named, without a type or size
        by_id = {volume["id"]: volume for volume in volumes}
        return tuple(_instance(server, by_id) for server in servers)

    def _flavors(self) -> dict[str, Json]:
        return {flavor["name"]: flavor for flavor in self._list("/flavors/detail", "flavors")}

    def _list(self, path: str, key: str, service: str = _COMPUTE) -> list[Json]:
        """Read pages until one has nothing new.

        Links are not used: Nova omits them, and shortens pages, while servers are being built, and
        behind a proxy they name internal hosts.
        """
        items: dict[str, Json] = {}
        query = ""
        while True:
            page = self._call("GET", path + query, service=service)[key]
            if all(item["id"] in items for item in page):
                return list(items.values())
            items |= {item["id"]: item for item in page}
            query = f"?marker={quote(page[-1]['id'], safe='')}"

    def _get(self, kind: str, wanted: str, service: str = _COMPUTE) -> Json | None:
        answer = self._by_id("GET", kind, wanted, service)
        if answer is not None and answer[kind]["id"] != wanted:
            raise CloudUnreachable(f"the provider was asked for {wanted}, and described another")
        return None if answer is None else answer[kind]

    def _by_id(self, method: str, kind: str, wanted: str, service: str) -> Json | None:
        try:
            return self._call(method, f"/{kind}s/{wanted}", service=service)
        except _Refused as error:
            if wanted in error.not_found:
                return None
            raise

    def _call(
        self, method: str, path: str, body: Json | None = None, service: str = _COMPUTE
    ) -> Json:
        return _parsed(self._send(method, path, body, service), method)

    def _send(self, method: str, path: str, body: Json | None, service: str) -> Reply:
        is_cached = bool(self._token) and self._transport.clock.boottime_s() < self._expires_s
        if not is_cached:
            self._log_in()
        headers = _HEADERS | {"X-Auth-Token": self._token}
        headers |= _NOVA_VERSION if service == _COMPUTE else {}
        data = None if body is None else json.dumps(body).encode()
        reply = self._transport.send(
            method, self._url(service) + path, headers, data, method != "GET"
        )
        if reply.status != 401:
            return reply
        self._token = ""
        if not is_cached:
            raise CloudNotAsked(f"the {service} service does not accept the token of the login")
        # The token was revoked, and nothing was done.
        return self._send(method, path, body, service)

    def _log_in(self) -> None:
        self._token = ""
        url = self._account.endpoint or self._account.url.replace("openstack:", "https:", 1)
        credential = {"id": self._key.id, "secret": self._key.secret}
        identity = {"methods": ["application_credential"], "application_credential": credential}
        body = json.dumps({"auth": {"identity": identity}}).encode()
        url = url.removesuffix("/v3") + "/v3/auth/tokens"
        reply = self._transport.send("POST", url, _HEADERS, body, False)
        try:
            login = _parsed(reply, "POST")["token"]
        except _Refused as error:
            reason = str(error).replace(self._key.secret, "…")
            raise CloudNotAsked(f"the login failed: {reason}") from None
        check_account(self._account.id, login["project"]["id"])
        self._login, self._urls = login, {}
        regions = sorted(self._endpoints(_COMPUTE))
        if not self._region and len(regions) == 1:
            self._region = regions[0]
        if self._region not in regions:
            raise CloudNotAsked(
                f"the region must be one with a compute service: {', '.join(regions) or 'none has'}"
            )
        # Both times are the provider's, so the clocks need not agree.
        issued, expires = (datetime.fromisoformat(login[k]) for k in ("issued_at", "expires_at"))
        lifetime_s = (expires - issued).total_seconds() - TOKEN_MARGIN_S
        self._expires_s = self._transport.clock.boottime_s() + lifetime_s
        self._token = reply.headers["x-subject-token"]

    def _endpoints(self, service: str) -> dict[str, str]:
        """Return the public URLs of a service by region."""
        names = _VOLUME_SERVICES if service == _VOLUMES else (service,)
        return {
            endpoint.get("region_id") or endpoint.get("region") or "": endpoint["url"].rstrip("/")
            for name in names
            for entry in self._login.get("catalog", ())
            if entry["type"] == name
            for endpoint in entry["endpoints"]
            if endpoint["interface"] == "public"
        }

    def _url(self, service: str) -> str:
        """Return a service's URL. Only a problem with Nova's concerns all calls."""
        if (url := self._endpoints(service).get(self._region)) is None:
            raise CloudRefused(f"the provider has no {service} service in {self._region}")
        if service != _COMPUTE:
            try:
                self._transport.check(url)
            except CloudNotAsked as error:
                raise CloudRefused(str(error)) from None
        if service == _NETWORK:
            return url.removesuffix("/v2.0")
        if service not in self._urls:
            self._urls[service] = self._discover(service, url)
        return self._urls[service]

    def _discover(self, service: str, url: str) -> str:
        """Return the URL of the version that is needed, at the host that the catalog names."""
        wanted, project_id = _VERSIONS[service], self._login["project"]["id"]
        given = split_url(url, project_id)
        if is_version(given.version, wanted):
            return url
        headers = _HEADERS | {"X-Auth-Token": self._token}
        root = f"{given.root}/"
        reply = self._transport.send("GET", root, headers, None, False, takes_choices=True)
        if reply.status >= 500 or reply.status == 408:
            raise CloudUnreachable(f"the {service} service lists no versions (HTTP {reply.status})")
        offered = offered_versions(reply.body)
        if offered is None and not given.version:
            return url  # A proxy may serve one version under any path.
        if not any(is_version(name, wanted) for name in offered or ()):
            failure = CloudNotAsked if service == _COMPUTE else CloudRefused
            raise failure(
                f"the {service} service does not offer version {wanted[1:]} of its API: ask the "
                "provider to add it to the catalog"
            )
        # Before Yoga, Cinder needs the project in the path.
        project = given.project or (f"/{project_id}" if service == _VOLUMES else "")
        return f"{root}{wanted}{project}"


def _check_microversion(reply: Reply) -> None:
    """A Nova that ignores the microversion creates servers whose listing cannot be read."""
    names = ("openstack-api-version", "x-openstack-nova-api-version")
    if not any(reply.headers.get(name, "").endswith(_MICROVERSION) for name in names):
        raise CloudNotAsked(
            f"the compute service does not answer with microversion {_MICROVERSION}: it needs "
            "OpenStack Pike or newer, and its proxy must pass the header OpenStack-API-Version"
        )


def _parsed(reply: Reply, method: str) -> Json:
    """Return the body of a success, or raise the error. Pages of proxies prove nothing."""
    is_accepted = reply.status in (202, 204) and method != "GET"
    # Cinder confirms the deletion of metadata with an empty 200.
    is_deleted = (method, reply.status, reply.body) == ("DELETE", 200, b"")
    if (is_accepted or is_deleted) and not reply.body.startswith(b"{"):
        return {}
    try:
        document = dict(json.loads(reply.body))
        if 200 <= reply.status < 300:
            return document
        # Each service wraps its error in one key, such as itemNotFound or NeutronError.
        ((name, fault),) = document.items()
        message = str(fault["message"])
    except (ValueError, TypeError, KeyError):
        raise CloudUnreachable(f"the answer (HTTP {reply.status}) is not OpenStack's") from None
    if reply.status >= 500 or reply.status == 408:
        raise CloudUnreachable(public_message(f"HTTP {reply.status}", message))
    raise _Refused(reply.status, name, message)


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
        managed_by=next((f"{what} {tags[k]}" for k, what in _MANAGERS.items() if k in tags), ""),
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
