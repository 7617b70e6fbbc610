"""Simulates import sources in memory, as a simulated vault reaches them.

Guests shut down and copies end by the event loop's clock, evaluated whenever they are queried.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib

from msgspec.structs import replace

from shared.errors import SourceFailed, SourceUnreachable, StateConflict
from shared.messages.source_calls import (
    CopyDisks,
    Decided,
    GuestsSeen,
    HostKeyRead,
    InspectGuests,
    ListVms,
    LockGuest,
    ReadHostKey,
    ReleaseGuest,
    ShutDownGuest,
    SourceAnswer,
    VmsFound,
)
from shared.messages.source_vms import FoundVm, OldGuest, OldPower
from shared.parts.import_sources import CERTIFICATE_KEY, SourcePlace

AUTHORIZED_LINE = "restrict ssh-ed25519 c2ltdWxhdGVk novacron-vault"
PASSWORD = "simulated"

Question = ReadHostKey | ListVms | InspectGuests | ShutDownGuest | LockGuest | ReleaseGuest


class OldVm:
    """A VM at a source. ``disks`` have the content of their written blocks, by ref.

    Its guest takes ``shutdown_s`` to shut down; with None it ignores the request.
    """

    def __init__(self, found: FoundVm, *, runs: bool = True) -> None:
        self.found = found
        self.disks: dict[str, dict[int, int]] = {disk.ref: {} for disk in found.disks}
        self.shutdown_s: float | None = 2.0
        self.locked = False
        self.autostart = False
        self.starts = int(runs)
        self._runs = runs
        self._off_s: float | None = None

    @property
    def runs(self) -> bool:
        if self._off_s is not None and asyncio.get_running_loop().time() >= self._off_s:
            self.stop()
        return self._runs

    def start(self) -> None:
        """Start the guest, as a person can despite the lock."""
        if not self.runs:
            self._runs = True
            self.starts += 1

    def stop(self) -> None:
        self._runs, self._off_s = False, None

    def shut_down(self) -> None:
        if self.runs and self._off_s is None and self.shutdown_s is not None:
            self._off_s = asyncio.get_running_loop().time() + self.shutdown_s


class SimulatedSource:
    """One machine. ``is_away``: it does not answer. ``is_unsure``: it cannot tell what runs.

    ``is_free``: a vSphere source that lets no program change a VM.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.host_key = f"ssh-ed25519 {base64.b64encode(url.encode()).decode()}"
        self.authorized_line, self.password = AUTHORIZED_LINE, ""
        if url.startswith("vsphere:"):
            digest = base64.b64encode(hashlib.sha256(url.encode()).digest()).decode()
            self.host_key, self.authorized_line = f"{CERTIFICATE_KEY} {digest}", ""
            self.password = PASSWORD
        self.is_free = False
        self.is_away = False
        self.is_unsure = False
        self.vms: dict[str, OldVm] = {}

    def add(self, found: FoundVm, *, runs: bool = True) -> OldVm:
        vm = self.vms[found.key] = OldVm(found, runs=runs)
        return vm

    def refresh(self) -> None:
        """Bring ``vms`` up to date, before each request."""

    def content(self, vm: OldVm, request: CopyDisks) -> dict[str, dict[int, int]]:
        """Return the disks that a copy reads, by name. Raises SourceFailed."""
        return {disk.name: dict(vm.disks[disk.ref]) for disk in request.disks}

    def guest(self, vm: OldVm) -> OldGuest:
        """Return what the source says of a VM. Of files it can only tell that they are in use."""
        off = OldPower.UNKNOWN if self.url.startswith("files:") else OldPower.OFF
        power = OldPower.RUNNING if vm.runs else off
        return OldGuest(
            power=OldPower.UNKNOWN if self.is_unsure else power,
            locked=vm.locked,
            stamp=str(vm.starts),
            autostart=vm.autostart,
            by_hand="its licence is free" if self.is_free and vm.runs else "",
            lockless=self.is_free,
        )

    def described(self, vm: OldVm) -> FoundVm:
        return replace(vm.found, guest=self.guest(vm))


class SimulatedSources:
    """The sources that one vault reaches, by URL, and its memory of the latest orders."""

    def __init__(self) -> None:
        self.at: dict[str, SimulatedSource] = {}
        self._decided: dict[tuple[str, str], Decided] = {}

    def add(self, url: str) -> SimulatedSource:
        return self.at.setdefault(url, SimulatedSource(url))

    def answer(self, request: Question) -> SourceAnswer:
        """Raises SourceUnreachable, SourceFailed, StateConflict for an order that is too late."""
        if isinstance(request, ReadHostKey):
            source = self._reached(request.url)
            return HostKeyRead(host_key=source.host_key, authorized_line=source.authorized_line)
        if isinstance(request, ListVms):
            source, wanted = self.entered(request.place), request.wanted
            folder = f"/{request.folder.strip('/')}/" if request.folder else ""
            found = (source.described(vm) for vm in source.vms.values() if folder in vm.found.path)
            return VmsFound(
                vms=tuple(
                    vm for vm in found if not wanted or {vm.key, vm.name, vm.path} & {*wanted}
                )
            )
        keys = request.keys if isinstance(request, InspectGuests) else (request.key,)
        for key in keys if request.decided is not None else ():
            self.admit(request.place.source, key, request.decided or (0, 0))
        source = self.entered(request.place)
        vms = [source.vms[key] for key in keys if key in source.vms]
        vms = [vm for vm in vms if not _is_another_vm(source, vm, request)]
        for vm in vms:
            _act(source, vm, request)
        if isinstance(request, LockGuest):
            return VmsFound(vms=tuple(map(source.described, vms)))
        return GuestsSeen(guests={vm.found.key: source.guest(vm) for vm in vms})

    def admit(self, source_id: str, key: str, decided: Decided) -> None:
        """Raise StateConflict for an order that was decided before the last one."""
        if decided < self._decided.get((source_id, key), decided):
            raise StateConflict(f"a newer request for {key} was already received")
        self._decided[source_id, key] = decided

    def entered(self, place: SourcePlace) -> SimulatedSource:
        """Return a source that shows its key. Raises SourceUnreachable, SourceFailed."""
        source = self._reached(place.url)
        if source.host_key != place.host_key:
            raise SourceFailed(f"{place.url} presents a different host key")
        if source.password != place.password:
            raise SourceFailed(f"{place.url} has refused the password")
        return source

    def _reached(self, url: str) -> SimulatedSource:
        source = self.at.get(url)
        if source is None or source.is_away:
            raise SourceUnreachable(f"{url} cannot be reached")
        source.refresh()
        return source


def _is_another_vm(source: SimulatedSource, vm: OldVm, request: Question) -> bool:
    """Return whether Proxmox VE has given the id of the requested VM to another one."""
    uuid = request.uuid if isinstance(request, ReleaseGuest) else ""
    if isinstance(request, InspectGuests):
        uuid = dict(zip(request.keys, request.uuids, strict=False)).get(vm.found.key, "")
    is_other = bool(uuid) and vm.found.uuid.lower() not in ("", uuid)
    return is_other and source.url.startswith("proxmox:")


def _act(source: SimulatedSource, vm: OldVm, request: Question) -> None:
    if source.is_free:
        if isinstance(request, ReleaseGuest) and request.start and not vm.runs:
            raise SourceFailed("its free licence lets no program start a guest")
    elif isinstance(request, ShutDownGuest):
        vm.shut_down()
    elif isinstance(request, LockGuest) and source.guest(vm).power is OldPower.OFF:
        vm.locked, vm.autostart = True, False
    elif isinstance(request, ReleaseGuest):
        vm.autostart |= vm.locked and request.autostart
        vm.locked = False
        if request.start and source.guest(vm).power is OldPower.OFF:
            vm.start()
