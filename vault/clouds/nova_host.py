"""Asks and directs the servers of an OpenStack project.

The stamp is the request id of the last action that may have run the guest.
"""

from __future__ import annotations

import contextlib
import re
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from shared.errors import CloudRefused
from shared.parts.cloud_instance import Account
from shared.providers.openstack import OpenStack, is_arm, manager_of
from shared.providers.openstack_calls import IMAGES, Json, Refusal
from shared.providers.openstack_images import ROOT
from shared.providers.port import LOCK_TAG, PowerAction
from shared.providers.transport import Transport
from shared.text.units import GIB
from vault.clouds import glance
from vault.clouds.host import LOCK_NOTE, CloudHost, add_disk, finish
from vault.clouds.pieces import Pieces
from vault.importer import programs
from vault.importer.formats import losses
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.draft import Draft
from vault.importer.frames import SourceSilent
from vault.importer.host import OFF, PAUSED, RUNNING, UNKNOWN, VmState, unreadable
from vault.importer.nbd_export import NbdExport

_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_POWERS = {
    "SHUTOFF": OFF,
    **dict.fromkeys(("PAUSED", "SUSPENDED", "SHELVED", "SHELVED_OFFLOADED"), PAUSED),
    **dict.fromkeys(("ERROR", "UNKNOWN", "SOFT_DELETED"), UNKNOWN),
}
_NO_STARTS = ("stop", "createImage", "createBackup", "lock", "unlock", "live-migration")
_BUSES = {"scsi": "virtio-scsi", "sata": "sata", "ide": "sata"}
_CLOUD_INIT = losses.Loss(
    "OpenStack's metadata service and config drive",
    "cloud-init sees a new instance, creates new SSH host keys, and may wait minutes for its data "
    "source: create /etc/cloud/cloud-init.disabled in the guest first",
)
_NIC_NAME = losses.Loss(
    "the names of its NICs",
    "they change with the MAC addresses: make the guest use DHCP on any NIC first",
)
_SWAP = losses.Loss("the swap disk of its flavor", "remove it from fstab first")


class NovaHost(CloudHost):
    def __init__(self, account: Account, transport: Transport, scratch: str) -> None:
        super().__init__()
        self._cloud, self._scratch = OpenStack(account, transport), Path(scratch)
        self._servers: dict[str, Json] = {}

    def check(self) -> None:
        self._cloud.check_service(IMAGES)

    def states(self, wanted: Sequence[str]) -> dict[str, VmState]:
        servers = [self._cloud.get("server", key) for key in wanted if _ID.fullmatch(key)]
        if len(servers) < len(wanted) or not wanted:
            servers = [*self._cloud.servers(), *servers]
        states = {}
        for server in filter(None, servers):
            key = server["id"]
            if server["status"] == "DELETED":
                self._terminated.add(key)
            elif not wanted or key in wanted or server.get("name") in wanted:
                self._servers[key] = server
                states[key] = self._stamped(server) if wanted else state_of(server)
        return states

    def describe(self, key: str) -> Described:
        server, image = self._servers[key], None
        if server.get("image"):
            with contextlib.suppress(CloudRefused):  # ``probe_disks`` reports that
                image = self._cloud.image(server["image"]["id"])
        nics = self._cloud.call("GET", f"/servers/{key}/os-interface")["interfaceAttachments"]
        return describe(server, image, [nic["net_id"] for nic in nics])

    def probe_disks(self, key: str) -> list[tuple[str, str]]:
        found = [(one["code"], one["message"]) for one in self.describe(key).vm["obstacles"]]
        if shutil.which("qemu-nbd") is None:
            found.append(("no_qemu_nbd", "the vault has no qemu-nbd: install qemu-utils there"))
        return found + [("cannot_control", text) for text in self._cloud.image_obstacles()]

    def shut_down(self, key: str) -> None:
        with _changing():
            self._cloud.power(key, PowerAction.SHUTDOWN)

    def lock(self, key: str, state: VmState) -> None:
        with _changing():
            self._cloud.call("PUT", _lock_path(key), {"meta": {LOCK_TAG: LOCK_NOTE}})

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        if state.has_lock:
            with _changing():
                self._cloud.call("DELETE", _lock_path(key))

    def start(self, key: str) -> None:
        with _changing():
            self._cloud.power(key, PowerAction.START)

    def open_snapshot(self, artifact_id: str, key: str, ref: str) -> NbdExport:
        return glance.open_image(self._cloud, artifact_id, key, self._scratch)

    def upload(self, artifact_id: str, pieces: Pieces) -> None:
        glance.upload(self._cloud, artifact_id, pieces)

    def _stamped(self, server: Json) -> VmState:
        """The actions are read after the power: a start in between must show in the stamp."""
        state = state_of(server)
        try:
            answer = self._cloud.call("GET", f"/servers/{server['id']}/os-instance-actions")
        except Refusal as error:
            return unreadable(state.name, error)._replace(is_stopped=state.is_stopped)
        return state._replace(stamp=stamp_of(answer["instanceActions"]))


def state_of(server: Json) -> VmState:
    power, task = _POWERS.get(server["status"], RUNNING), server.get("OS-EXT-STS:task_state")
    if power == OFF and task and not task.startswith("image_"):
        power = RUNNING
    # A server in a cell that is down has little more than its id.
    name, has_lock = server.get("name") or server["id"], LOCK_TAG in server.get("metadata", {})
    if power == UNKNOWN:
        return unreadable(name, CloudRefused(f"its status is {server['status']}"))
    return VmState(name, power, locked=has_lock, is_stopped=power == OFF, has_lock=has_lock)


def stamp_of(actions: list[Json]) -> str:
    starts = [(a["start_time"], a["request_id"]) for a in actions if a["action"] not in _NO_STARTS]
    return str(max(starts)[1]) if starts else ""


def describe(server: Json, image: Json | None, networks: list[str]) -> Described:
    """``image`` is the one that it was created from, unless that is deleted or hidden."""
    draft, flavor = Draft(server["id"], state_of(server).name, "OpenStack"), server["flavor"]
    properties = image or {}
    draft.set_size(flavor["vcpus"], flavor["ram"], 0)
    draft.uefi = properties.get("hw_firmware_type") == "uefi"
    draft.windows = properties.get("os_type") == "windows"
    architecture = properties.get("hw_architecture") or properties.get("architecture") or ""
    architecture = architecture.lower().replace("amd64", "x86_64").replace("-", "_")
    draft.check_architecture("aarch64" if is_arm(flavor.get("extra_specs", {})) else architecture)
    for code, message in _obstacles(server, properties):
        draft.refuse(Unfit(code, message))
    draft.lose(_CLOUD_INIT)
    draft.lose(_NIC_NAME)
    draft.lose(_SWAP, flavor.get("swap"))
    bus = properties.get("hw_disk_bus", "virtio")
    add_disk(draft, ROOT, ROOT, bus, _BUSES.get(bus, "virtio-blk"), flavor["disk"] * GIB)
    described = finish(draft, properties.get("hw_vif_model", "virtio"), networks)
    described.vm["guessed"] = [] if image else ["firmware", "system"]
    return described


def _obstacles(server: Json, image: Json) -> Iterator[tuple[str, str]]:
    flavor = server["flavor"]
    specs, by_file = flavor.get("extra_specs", {}), "download its disks, and import them as files"
    if not server.get("image"):
        yield "volume_backed", f"it boots from a volume, which no image contains: {by_file}"
    elif server.get("os-extended-volumes:volumes_attached") or flavor.get("ephemeral"):
        remedy = f"detach its volumes, or {by_file}"
        yield "several_disks", f"it has volumes or an ephemeral disk, which no image has: {remedy}"
    elif not flavor["disk"]:
        yield "unknown_size", "its flavor tells no disk size: resize it to one that does"
    if manager := manager_of(server):
        yield "managed", f"{manager} manages it, and would replace it: detach it from that first"
    if server.get("locked"):
        yield "stop_protection", "it is locked: run openstack server unlock"
    if "hw:tpm_version" in specs or "hw_tpm_version" in image:
        yield "tpm", f"its vTPM's keys cannot be read: turn off what depends on them, {by_file}"
    if "required" in (specs.get("os:secure_boot"), image.get("os_secure_boot")):
        yield "secure_boot", f"it needs Secure Boot, whose keys cannot be read: {by_file}"
    if "pci_passthrough:alias" in specs or "resources:VGPU" in specs:
        yield "passed_device", "it has a passed-through device: resize it to a flavor without one"
    if state_of(server).power == PAUSED:
        yield "suspended", f"it is {server['status'].lower()}: resume or unshelve it first"


def _lock_path(key: str) -> str:
    return f"/servers/{key}/metadata/{LOCK_TAG}"


@contextlib.contextmanager
def _changing() -> Iterator[None]:
    try:
        with programs.changing():
            yield
    except Refusal as error:
        # Nova refuses changes during another task, such as a snapshot.
        if error.status == 409 and "task_state" in str(error):
            raise SourceSilent(f"the server is busy: {error}") from None
        raise
