"""Asks and directs the VMs of a vCenter or an ESXi host.

vSphere has no lock against a start. An import turns autostart off and puts a note on the VM. A key
is the VM's id with the beginning of its UUID, since ESXi uses ids again.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any
from urllib.parse import unquote
from xml.parsers.expat import ExpatError

from pyVmomi import vim, vmodl

from vault.importer import programs
from vault.importer.formats.described import Described, Image
from vault.importer.frames import SourceRequestFailed
from vault.importer.host import OFF, PAUSED, RUNNING, UNKNOWN, Host, VmState, unreadable
from vault.importer.libvirt_host import NOTE, NOTE_WITH_AUTOSTART
from vault.vsphere import definition
from vault.vsphere.flat_file import FlatFile
from vault.vsphere.inventory import Inventory
from vault.vsphere.session import Properties, Session

TASK_LIMIT_S = 120.0
TASK_POLL_S = 0.25
AUTOSTART_POLLS = 60
VM_PRIVILEGES = (
    "VirtualMachine.Interact.PowerOff",
    "VirtualMachine.Interact.PowerOn",
    "VirtualMachine.Config.Annotation",
)
AUTOSTART_PRIVILEGE = "Host.Config.AutoStart"
_KEY = re.compile(r"([a-z-]*\d+)\.[0-9a-f]{8}")
_NAMES = ["name", "parent", "parentVApp"]
_ALL = [
    *_NAMES,
    *("config", "runtime", "snapshot", "datastore", "effectiveRole", "recentTask"),
    *("guest.toolsRunningStatus", "guest.hostName", "guest.ipAddress", "guest.net"),
]
# What is still read of a VM whose definition cannot be parsed.
_ESSENTIALS = [*_NAMES, "config.uuid", "runtime.powerState", "runtime.connectionState"]
_OF_HOST = [
    *("config.autoStart", "configManager.autoStartManager"),
    *("effectiveRole", "runtime.inMaintenanceMode"),
]
# What pyvmomi raises for an invalid character, or for a type or a value that it does not know.
_UNPARSABLE = (ExpatError, LookupError, TypeError, ValueError, AttributeError)
_POWERS = {"poweredOn": RUNNING, "suspended": PAUSED, "poweredOff": OFF}
_STARTS = ["VmPoweredOnEvent", "DrsVmPoweredOnEvent", "VmRestartedOnAlternateHostEvent"]
_FREE = "the free licence of ESXi lets no program stop or start a guest"
_NO_TOOLS = "VMware Tools are not running in it"


class VsphereHost(Host):
    uses_qemu_nbd = False
    poll_s = 1.0

    def __init__(self, order: Mapping[str, Any]) -> None:
        self._session = Session(order, for_rollback=order.get("for_rollback", False))
        self._folder, self._at_most = order.get("folder", ""), order.get("at_most", 0)
        self._vms: dict[str, tuple[Any, Properties]] = {}
        self._hosts: dict[Any, Properties] = {}

    @cached_property
    def _inventory(self) -> Inventory:
        return Inventory(self._session)

    @property
    def _is_free(self) -> bool:
        return self._inventory.is_free or self._session.mark("restricted").exists()

    def close(self) -> None:
        self._session.close()

    def states(self, wanted: Sequence[str]) -> dict[str, VmState]:
        with self._explained():
            try:
                return self._states(wanted)
            except vim.fault.NotAuthenticated:  # The session has expired during a copy.
                self._session.log_in()
            except vmodl.fault.ManagedObjectNotFound:
                pass  # A VM was deleted between two queries.
            return self._states(wanted)

    def describe(self, key: str) -> Described:
        return definition.describe(key, self._vms[key][1], self._inventory)

    def is_gone(self, key: str) -> bool:
        """A VM that was unregistered, or that the user may no longer see, can still run."""
        return False

    def find_again(self, uuids: Mapping[str, str]) -> dict[str, dict[str, VmState]]:
        """A VM gets a new id when it, or its host, is registered again."""
        with self._explained():
            every = self._session.read_all({vim.VirtualMachine: ["config.uuid"]})
        return {
            key: {
                new_key: state
                for vm, one in every.items()
                if _has_uuid(one, key, uuid) and (new_key := _key(vm, one)) != key
                for state in self.states([new_key]).values()
            }
            for key, uuid in uuids.items()
        }

    def open_disk(self, image: Image) -> FlatFile:
        return FlatFile(self._session, image.options)

    def probe_disks(self, key: str) -> list[tuple[str, str]]:
        described = self.describe(key)
        obstacles = [(one["code"], one["message"]) for one in described.vm["obstacles"]]
        for ref, image in () if obstacles else described.images.items():
            try:
                FlatFile(self._session, image.options, is_probe=True)
            except SourceRequestFailed as error:
                return [("unreadable_disk", f"disk {ref} cannot be copied: {error}")]
        return obstacles

    def shut_down(self, key: str) -> None:
        vm, properties = self._vms[key]
        if not self._by_hand(properties):
            # The request is repeated while the guest goes down, and its Tools stop before it does.
            busy = (vim.fault.ToolsUnavailable, vim.fault.InvalidState, vim.fault.TaskInProgress)
            with self._changing(), contextlib.suppress(*busy):
                vm.ShutdownGuest()

    def lock(self, key: str, state: VmState) -> None:
        if not state.lockless:
            self._set_note(key, NOTE_WITH_AUTOSTART if state.autostart else NOTE)
            self._set_autostart(key, "none")

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        if autostart and not state.lockless:
            self._set_autostart(key, "powerOn")
        if state.has_lock and not state.lockless:
            self._set_note(key, "")

    def start(self, key: str) -> None:
        if self._is_free:
            raise SourceRequestFailed(_FREE)
        with self._changing():
            self._await(self._vms[key][0].PowerOn())

    def _states(self, wanted: Sequence[str]) -> dict[str, VmState]:
        found = {_key(vm, one): (vm, one) for vm, one in self._read_vms(wanted).items()}
        self._vms.update(found)
        hosts = {one["runtime"].host for _, one in found.values() if "runtime" in one} - {None}
        self._hosts.update(self._session.read(list(hosts), {vim.HostSystem: _OF_HOST}))
        chosen = {key: pair for key, pair in found.items() if self._is_wanted(*pair, wanted)}
        # Stamps cost three requests for each VM, and no list needs them.
        return {key: self._own_state(*pair, stamped=bool(wanted)) for key, pair in chosen.items()}

    def _own_state(self, vm: Any, one: Properties, *, stamped: bool) -> VmState:
        """Return a VM's state. An error in its data makes only this VM unreadable."""
        error = one.get("error")
        if error is None:
            try:
                return self._state(vm, one, stamped=stamped)
            except (*_UNPARSABLE, vim.fault.NoPermission) as raised:
                error = raised
        runtime = one.get("runtime")
        power = getattr(runtime, "powerState", one.get("runtime.powerState"))
        link = getattr(runtime, "connectionState", one.get("runtime.connectionState"))
        why = SourceRequestFailed(f"{type(error).__name__}: {str(error)[:200]}")
        state = unreadable(unquote(one.get("name", vm._moId)), why)
        return (
            state._replace(power=RUNNING) if (power, link) == ("poweredOn", "connected") else state
        )

    def _read_definitions(self, vms: list[Any]) -> dict[Any, Properties]:
        """Read VMs in one query, and halve it until those that cannot be parsed are alone."""
        try:
            return self._session.read(vms, {vim.VirtualMachine: _ALL})
        except _UNPARSABLE as error:
            if half := len(vms) // 2:
                return self._read_definitions(vms[:half]) | self._read_definitions(vms[half:])
            essentials: Properties = {}
            with contextlib.suppress(*_UNPARSABLE):
                essentials = self._session.read(vms, {vim.VirtualMachine: _ESSENTIALS})[vms[0]]
            return {vms[0]: {**essentials, "error": error}}

    def _read_vms(self, wanted: Sequence[str]) -> dict[Any, Properties]:
        session = self._session
        if not wanted:
            return self._read_definitions(self._listed())
        vms = [session.managed(vim.VirtualMachine, m[1]) for m in map(_KEY.fullmatch, wanted) if m]
        if len(vms) < len(wanted):
            named = session.read_all({vim.VirtualMachine: _NAMES})
            vms += [vm for vm, one in named.items() if self._is_wanted(vm, one, wanted)]
        found: dict[Any, Properties] = {}
        for vm in vms:
            with contextlib.suppress(vmodl.fault.ManagedObjectNotFound):
                found |= self._read_definitions([vm])
        return found

    def _listed(self) -> list[Any]:
        """Choose the VMs of a list by their names alone, since definitions are large."""
        named = self._session.read_all({vim.VirtualMachine: [*_NAMES, "effectiveRole"]})
        inventory, folder = self._inventory, f"/{self._folder.strip('/')}/".replace("//", "/")
        vms = [
            vm
            for vm, one in named.items()
            if "name" in one and folder in unquote(inventory.path_of(one))
        ]
        vms.sort(key=lambda vm: len(inventory.lacking(named[vm], *VM_PRIVILEGES)))
        return vms[: self._at_most or None]

    def _is_wanted(self, vm: Any, one: Properties, wanted: Sequence[str]) -> bool:
        if not wanted or _key(vm, one) in wanted:
            return True
        return "name" in one and any(
            unquote(name) in wanted for name in (one["name"], self._inventory.path_of(one))
        )

    def _state(self, vm: Any, one: Properties, *, stamped: bool) -> VmState:
        name, runtime = unquote(one.get("name", vm._moId)), one.get("runtime")
        # vCenter goes on showing the last power state of a host that it has lost.
        if runtime is None or "config" not in one or runtime.connectionState != "connected":
            why = "hidden from the user" if runtime is None else runtime.connectionState
            return unreadable(name, SourceRequestFailed(f"it is {why}"))
        power, stamp = _POWERS.get(runtime.powerState, UNKNOWN), ""
        if power == OFF and self._is_starting(vm, one):
            power = RUNNING
        if stamped:  # after the power: a start in between must show in the stamp
            stamp = self._last_start(vm)
        note, autostarts = one["config"].annotation or "", self._autostart_of(vm, one) is not None
        has_note = NOTE in note or NOTE_WITH_AUTOSTART in note
        had_autostart = autostarts or NOTE_WITH_AUTOSTART in note
        return VmState(
            name=name,
            power=power,
            stamp=stamp,
            locked=has_note and not autostarts,
            autostart=had_autostart,
            is_stopped=power == OFF,
            has_lock=has_note,
            obstacles=tuple(self._obstacles(one, autostarts=had_autostart)),
            by_hand=self._by_hand(one) if power == RUNNING else "",
            lockless=self._is_free or bool(one["config"].template),
            start_risk=self._start_risk(one),
        )

    def _start_risk(self, one: Properties) -> tuple[str, str] | None:
        if self._host_of(one).get("runtime.inMaintenanceMode"):
            return "cannot_start", "its host is in maintenance mode, so it starts no guest: exit it"
        return self._inventory.licence_risk

    def _is_source(self, one: Properties) -> bool:
        """Return whether a guest has the source's name or address, as vCenter's appliance does."""
        names = [one.get("guest.hostName"), one.get("guest.ipAddress")]
        names += (address for nic in one.get("guest.net", ()) for address in nic.ipAddress or ())
        is_on = one["runtime"].powerState == "poweredOn"
        return is_on and any(name.lower() in self._session.own_names for name in names if name)

    def _obstacles(self, one: Properties, *, autostarts: bool) -> Iterator[tuple[str, str]]:
        if self._is_free and autostarts:
            yield "restarts_itself", "its host would start it again: turn its autostart off there"
        if one["runtime"].faultToleranceState not in (None, "notConfigured"):
            yield "managed_by_ha", "it has a second instance: turn Fault Tolerance off"
        if self._is_source(one):
            remedy = "import it from its ESXi host, as a source of its own"
            yield "hosts_source", f"it has the source's address, and may serve its API: {remedy}"
        if (manager := one["config"].managedBy) is not None and manager.extensionKey:
            remedy = "release it from that extension, or import an OVA of it"
            yield "managed", f"{manager.extensionKey} manages it, and may need it: {remedy}"
        lacking = [] if self._is_free else self._inventory.lacking(one, *VM_PRIVILEGES)
        # A host that cannot be read may start the VM at its next boot.
        on_host = ("System.Read", *[AUTOSTART_PRIVILEGE] * (autostarts and not self._is_free))
        host = self._host_of(one)
        lacking += (f"{name} on its host" for name in self._inventory.lacking(host, *on_host))
        if lacking:
            yield "cannot_control", f"the user lacks {', '.join(lacking)}"

    def _by_hand(self, one: Properties) -> str:
        has_tools = one.get("guest.toolsRunningStatus") in (
            "guestToolsRunning",
            "guestToolsExecutingScripts",
        )
        return _FREE if self._is_free else "" if has_tools else _NO_TOOLS

    def _is_starting(self, vm: Any, one: Properties) -> bool:
        """Return whether a start is queued, perhaps by an importer that was killed, or is done."""
        starts = []
        for task in one.get("recentTask", ()):
            with contextlib.suppress(vmodl.fault.ManagedObjectNotFound):
                starts += [info for info in (task.info,) if "poweron" in info.descriptionId.lower()]
        if any(info.state in ("queued", "running") for info in starts):
            return True
        return bool(starts) and vm.runtime.powerState != "poweredOff"

    def _last_start(self, vm: Any) -> str:
        """Return the number of the last event of a start. ESXi has collectors, but no queries."""
        spec = vim.event.EventFilterSpec
        wanted = spec(entity=spec.ByEntity(entity=vm, recursion="self"), eventTypeId=_STARTS)
        collector = self._session.content.eventManager.CreateCollectorForEvents(wanted)
        page = self._session.read([collector], {type(collector): ["latestPage"]})
        collector.Remove()
        events = page[collector].get("latestPage", ())
        last = max(events, key=lambda event: (event.createdTime, event.key), default=None)
        return "" if last is None else f"{last.key}@{last.createdTime:%Y%m%dT%H%M%S}"

    def _host_of(self, one: Properties) -> Properties:
        return self._hosts.get(one["runtime"].host, {})

    def _autostart_of(self, vm: Any, one: Properties, action: str = "poweron") -> Any:
        config = self._host_of(one).get("config.autoStart")
        entries = () if config is None else config.powerInfo
        return next((e for e in entries if e.key == vm and e.startAction.lower() == action), None)

    def _set_autostart(self, key: str, action: str) -> None:
        """Change only the action, so that the VM keeps its place in the host's order."""
        vm, one = self._vms[key]
        entry = self._autostart_of(vm, one, "poweron" if action == "none" else "none")
        if entry is None and action != "none" and self._autostart_of(vm, one) is None:
            defaults = {"startOrder": -1, "startDelay": -1, "stopDelay": -1}
            entry = vim.host.AutoStartManager.AutoPowerInfo(
                key=vm, waitForHeartbeat="systemDefault", stopAction="systemDefault", **defaults
            )
        if entry is not None:
            entry.startAction = action
            manager = self._host_of(one).get("configManager.autoStartManager")
            if manager is None:
                raise SourceRequestFailed("the user may not read its host")
            with self._changing():
                manager.Reconfigure(vim.host.AutoStartManager.Config(powerInfo=[entry]))
                self._await_autostart(vm, one, action)

    def _await_autostart(self, vm: Any, one: Properties, action: str) -> None:
        """vCenter shows a copy of its host's configuration, which may follow a moment later."""
        for _ in range(AUTOSTART_POLLS):
            self._hosts.update(
                self._session.read([one["runtime"].host], {vim.HostSystem: _OF_HOST})
            )
            if (self._autostart_of(vm, one) is None) == (action == "none"):
                return
            time.sleep(TASK_POLL_S)

    def _set_note(self, key: str, note: str) -> None:
        vm, one = self._vms[key]
        own = one["config"].annotation or ""
        for ours in (NOTE, NOTE_WITH_AUTOSTART):
            own = own.replace(f"{ours}\n", "").replace(ours, "")
        text = f"{note}\n{own}" if note and own else note or own
        with self._changing():
            self._await(vm.Reconfigure(vim.vm.ConfigSpec(annotation=text)))

    def _await(self, task: Any) -> None:
        until_s = time.monotonic() + TASK_LIMIT_S
        while (info := task.info).state in ("queued", "running"):
            if time.monotonic() > until_s:
                raise SourceRequestFailed("its task has not ended: it may be asking a question")
            time.sleep(TASK_POLL_S)
        if info.error is not None:
            raise info.error

    @contextlib.contextmanager
    def _changing(self) -> Iterator[None]:
        with programs.changing(), self._explained():
            yield

    @contextlib.contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except vim.fault.RestrictedVersion:
            self._session.mark("restricted").touch()
            raise SourceRequestFailed(f"{_FREE}: try again, and do that by hand") from None
        except vim.fault.NoPermission as fault:
            raise SourceRequestFailed(f"the user lacks {fault.privilegeId}") from None
        except vmodl.MethodFault as fault:
            raise SourceRequestFailed(fault.msg or type(fault).__name__) from None


def _key(vm: Any, one: Properties) -> str:
    uuid = (one["config"].uuid if "config" in one else one.get("config.uuid")) or "0" * 8
    return f"{vm._moId}.{uuid[:8].lower()}"


def _has_uuid(one: Properties, key: str, uuid: str) -> bool:
    """Return whether a VM has the UUID that begins as in a key, and ends as its guest sees it.

    The beginning alone is not unique, and a guest may see it with its bytes swapped.
    """
    own = (one.get("config.uuid") or "").lower()
    return bool(own) and own[:8] == key.rpartition(".")[2] and own.endswith(uuid[19:].lower())
