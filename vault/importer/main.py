"""Carries out one order of the vault at a source, and ends.

An order that was decided from the cluster's records takes the VM's mutex, and then asks the vault
whether it is still the newest. So each earlier order has either ended before a later one inspects
the VM, or never acts: a start that was delayed cannot follow the answer "off".
"""

import contextlib
import json
import os
import signal
import time
from typing import Any, Callable, Dict, Iterator, List, Optional

from vault.importer import frames, mutex, programs
from vault.importer.disk_copy import copy_disks
from vault.importer.files_host import FilesHost
from vault.importer.formats.described import Unfit
from vault.importer.found_vms import describe_all, find_successor, is_another_vm, read_guests
from vault.importer.frames import SourceRequestFailed, SourceSilent
from vault.importer.host import FORBID_SHUTDOWN, OFF, RUNNING, Host, VmState
from vault.importer.libvirt_host import LibvirtHost
from vault.importer.proxmox_host import ProxmoxHost
from vault.importer.vault_link import VaultLink

# The mutex is held meanwhile, and the link may have been cut.
GO_LIMIT_S = 10.0
# A lock waits so long for a guest that shuts down, which saves its caller a connection.
MOMENT_S = 3.0
# A login without a terminal often lacks these.
SYSTEM_PATH = ("/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin", "/sbin")

Order = Dict[str, Any]

_hosts: List[Host] = []


def main(
    host_of: Optional[Callable[[Order], Host]] = None,
    execute: Optional[Callable[[Any, Order, VaultLink], Any]] = None,
) -> None:
    signal.alarm(0)
    # A handler, since programs would inherit that a signal is ignored.
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    os.environ["PATH"] = ":".join(filter(None, (os.environ.get("PATH"), *SYSTEM_PATH)))
    os.environ["LANGUAGE"] = "C"  # what virsh prints is parsed
    link = VaultLink(_end)
    try:
        order = json.loads(link.receive(frames.ORDER).decode())
        _hosts.append((host_of or _host_of)(order))
        result = (execute or carry_out)(_hosts[0], order, link)
        kind, text = frames.RESULT, json.dumps(result, ensure_ascii=False)
    except SourceSilent as error:
        kind, text = frames.SILENT, str(error)
    except (SourceRequestFailed, Unfit) as error:
        kind, text = frames.FAULT, str(error)
    except Exception as error:
        kind, text = frames.FAULT, f"{type(error).__name__}: {error}"
    try:
        link.send(kind, text.encode("utf-8", "replace"))
    finally:
        _end()


def carry_out(host: Host, order: Order, link: VaultLink) -> Any:
    return _ORDERS[order["do"]](host, order, link)


def _end() -> None:
    """End the process, also while threads hang in a storage, but not during a change of a VM."""
    try:
        programs.end_all()
        for host in _hosts:
            host.close()
    finally:
        os._exit(0)


def _host_of(order: Order) -> Host:
    if order["kind"] == "files":
        return FilesHost(order["directory"])
    return ProxmoxHost() if order["kind"] == "proxmox" else LibvirtHost()


@contextlib.contextmanager
def _vm_lock(order: Order, link: VaultLink) -> Iterator[None]:
    with mutex.acquire_lock(order["source"], order["key"]):
        link.send(frames.MAY_I)
        link.receive(frames.GO, GO_LIMIT_S)
        yield


def _state_of(host: Host, key: str) -> Optional[VmState]:
    return host.states([key]).get(key)


def _list(host: Host, order: Order, _: VaultLink) -> Any:
    states = host.states(order["wanted"])
    if not states and order.get("uuid"):
        (key,) = order["wanted"]
        successor = find_successor(host, key, order["uuid"])
        vms = [] if successor is None else describe_all(host, dict([successor]))
        return {"vms": [{**vm, "key": key} for vm in vms]}
    vms = describe_all(host, states)
    # A list of all VMs would take too long, and a rollback reads no disk.
    for vm in vms if order["wanted"] and not order.get("for_rollback") else ():
        if all(
            obstacle["code"] in ("cannot_start", "may_not_start") for obstacle in vm["obstacles"]
        ):
            found = host.probe_disks(vm["key"])
            vm["obstacles"] += [{"code": code, "message": text} for code, text in found]
    return {"vms": vms}


def _check(host: Host, order: Order, link: VaultLink) -> Any:
    for key in order["keys"] if order["is_decided"] else ():
        with _vm_lock({**order, "key": key}, link):
            pass  # every earlier order has ended now, or will never act
    return {"guests": read_guests(host, order["keys"], order.get("uuids", {}), order["is_decided"])}


def _shut_down(host: Host, order: Order, link: VaultLink) -> Any:
    key = order["key"]
    with _vm_lock(order, link):
        state = _state_of(host, key)
        if state is not None and host.has_guests and not state.is_stopped:
            _ask_to_shut_down(host, key, state, order.get("no_rollback", False))
        return {"guests": read_guests(host, [key])}


def _ask_to_shut_down(host: Host, key: str, state: VmState, no_rollback: bool) -> None:
    reasons = [message for code, message in state.obstacles if code in FORBID_SHUTDOWN]
    if state.start_risk and not no_rollback:
        reasons.append(state.start_risk[1])
    if state.power != RUNNING:
        reasons.append("resume it first, because it is not running")
    reasons = reasons or [message for _, message in host.probe_disks(key)]
    if reasons:
        raise SourceRequestFailed(f"{state.name} was not asked to shut down: {reasons[0]}")
    try:
        host.shut_down(key)
    except SourceRequestFailed:
        after = _state_of(host, key)
        if after is None or not after.is_stopped:  # it may have gone off by itself meanwhile
            raise


def _lock(host: Host, order: Order, link: VaultLink) -> Any:
    key = order["key"]
    with _vm_lock(order, link):
        deadline_s = time.monotonic() + (MOMENT_S if host.has_guests else 0)
        state = _state_of(host, key)
        while state is not None and state.power == RUNNING and time.monotonic() < deadline_s:
            time.sleep(host.poll_s)
            state = _state_of(host, key)
        # With an obstacle of its host, a lock would replace another one, or would not hold.
        if state is not None and state.power == OFF and not state.locked and not state.obstacles:
            host.lock(key, state)
            state = _state_of(host, key)
    if state is None and not host.is_gone(key):
        raise SourceRequestFailed(f"{key} cannot be found: is its file system mounted?")
    # Without the mutex: a storage that hangs must not keep the next order from the VM.
    return {"vms": [] if state is None else describe_all(host, {key: state})}


def _release(host: Host, order: Order, link: VaultLink) -> Any:
    key = order["key"]
    with _vm_lock(order, link):
        state = _state_of(host, key) if host.has_guests else None
        if state is None:
            successor = find_successor(host, key, order["uuid"]) if order["start"] else None
            if successor is None:
                return {"guests": read_guests(host, [key])}
            new_key, state = successor
            _check_readable(state)
            # The note goes last, so that a repeated order still recognizes the VM.
            _start(host, new_key, state, order)
            host.unlock(new_key, state, order["autostart"])
            return {"guests": {key: read_guests(host, [new_key])[new_key]}}
        if is_another_vm(host, key, state, order["uuid"]):
            return {"guests": {}}
        _check_readable(state)
        host.unlock(key, state, order["autostart"])
        _start(host, key, state, order)
        return {"guests": read_guests(host, [key])}


def _check_readable(state: VmState) -> None:
    reason = dict(state.obstacles).get("unreadable")
    if reason is not None:
        raise SourceRequestFailed(f"{state.name} was not released: {reason}")


def _start(host: Host, key: str, state: VmState, order: Order) -> None:
    if order["start"] and state.is_stopped:
        mutex.end_reader(order["source"], key)
        host.start(key)


def _copy(host: Host, order: Order, link: VaultLink) -> Any:
    if order["at_rest"]:
        mutex.hold_disks(order["source"], order["key"], _end)
    return copy_disks(host, order, link)


_ORDERS: Dict[str, Callable[[Host, Order, VaultLink], Any]] = {
    "list": _list,
    "look": _check,
    "shut_down": _shut_down,
    "lock": _lock,
    "release": _release,
    "copy": _copy,
}
