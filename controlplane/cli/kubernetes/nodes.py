"""Initializes Nodes, taints those whose VM is stopped, and deletes those whose VM is deleted.

Taint and deletion both make Kubernetes start the Node's pods elsewhere at once. If the guest still
ran, they would run twice. So both need an answer of NovaCron's leader that is newer than
the Node.
"""

from __future__ import annotations

import enum
import ipaddress
from contextlib import suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.cli.kubernetes.kube_api import timestamp
from controlplane.cli.kubernetes.names import GROUP, VM_LABEL, Settings
from controlplane.cli.kubernetes.task import Refused, Task
from controlplane.cli.kubernetes.tenant import Sighting, Tenant, epoch_of
from sdk.objects import Fields
from sdk.objects.shapes import value_at

PROVIDER = "novacron://"
BINDING = f"{GROUP}/vm"
UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
# The value tells it from an administrator's taint, which stays.
OUT_OF_SERVICE = {
    "key": "node.kubernetes.io/out-of-service",
    "value": "novacron",
    "effect": "NoExecute",
}
INSTANCE_TYPE = "node.kubernetes.io/instance-type"
# The kubelet's --node-ip.
PROVIDED_ADDRESS = "alpha.kubernetes.io/provided-node-ip"


class Binding(Struct, frozen=True, kw_only=True):
    """A Node's annotation. ``uuid`` is the system UUID that the Node had when it got its VM.

    ``sets_addresses`` is false if the kubelet sets them, as it does without a cloud provider.
    ``has_left``: the guest runs on without this VM, which was released or has moved to a peer.
    """

    vm: Sighting
    uuid: str
    sets_addresses: bool
    has_left: bool = False


class Verdict(enum.Enum):
    LEAVE = enum.auto()
    TAINT = enum.auto()
    UNTAINT = enum.auto()
    DELETE = enum.auto()


def verdict_on(vm: Fields | None, *, is_ready: bool, is_tainted: bool) -> Verdict:
    """Return what becomes of a Node; ``vm`` is None if it is deleted."""
    if vm is None:
        return Verdict.LEAVE if is_ready else Verdict.DELETE
    phase = vm["status"]["phase"]
    if is_tainted and (phase == "Running" or (is_ready and phase != "Unknown")):
        return Verdict.UNTAINT
    is_off = phase == "Stopped" and not _may_run_elsewhere(vm)
    return Verdict.TAINT if is_off and not (is_ready or is_tainted) else Verdict.LEAVE


def _may_run_elsewhere(vm: Fields) -> bool:
    """Its guest may run in another cluster, at a cloud, or at the source of its import."""
    return any(map(vm.get, ("peer_migration", "moved", "source_may_run")))


class Nodes:
    kind = "Node"

    def __init__(self, settings: Settings) -> None:
        self._name = settings.name

    def prepare(self, items: list[Fields], tenant: Tenant) -> None:
        tenant.all("vm")
        tenant.all("floating-ip")

    def report(self, task: Task, reason: str, message: str) -> None:
        """Do nothing: a failure changes no Node."""

    def reconcile(self, task: Task) -> None:
        provider_id = task.spec.get("providerID", "")
        if provider_id and not provider_id.startswith(PROVIDER):
            return
        binding = _binding_of(task)
        vm_id = provider_id.removeprefix(PROVIDER) or self._id_by_uuid(task)
        vm = task.tenant.listed("vm", vm_id)
        if binding is None and not (vm and self._is_member(vm)):
            if _has_taint(task, UNINITIALIZED):
                raise Refused(
                    "VmNotFound",
                    f"no VM with the label {VM_LABEL}={self._name} has its providerID or system "
                    "UUID: label its VM, in the controller's tenant",
                )
            return
        if self._is_of_other_guest(task, vm_id, binding):
            _untaint(task)
            raise Refused(
                "OtherGuest",
                f"its providerID names {vm_id}, but another guest reports as this Node: correct "
                "that kubelet's name and --provider-id, delete the Node, and restart the kubelet",
            )
        if vm is not None and self._is_member(vm):
            binding = _initialize(task, vm, binding)
        assert binding is not None, "a member has got one"
        if vm is None and not binding.has_left and _is_released(task, vm_id):
            binding = replace(binding, has_left=True)
            task.patch("record that its VM is released", {"metadata": _annotated(binding)})
        if self._verdict(task, vm) is not Verdict.LEAVE:
            task.leave_pass()
            self._act(task, binding, task.tenant.fetch("vm", binding.vm))

    def _is_member(self, vm: Fields) -> bool:
        return bool(vm["labels"].get(VM_LABEL) == self._name)

    def _id_by_uuid(self, task: Task) -> str:
        twins = task.tenant.having("vm", "uuid", _system_uuid(task))
        members = [vm["id"] for vm in twins if self._is_member(vm)]
        return str(members[0]) if len(members) == 1 else ""

    def _is_of_other_guest(self, task: Task, vm_id: str, binding: Binding | None) -> bool:
        """Find a new VM with an old one's host name, and a clone with its original's providerID."""
        uuid = _system_uuid(task)
        if owners := [vm["id"] for vm in task.tenant.having("vm", "uuid", uuid)]:
            return vm_id not in owners
        return binding is not None and binding.uuid not in ("", uuid)

    def _verdict(self, task: Task, vm: Fields | None) -> Verdict:
        is_ready = task.condition("Ready").get("status") == "True"
        is_tainted = any(map(_is_own_taint, task.spec.get("taints", ())))
        verdict = verdict_on(vm, is_ready=is_ready, is_tainted=is_tainted)
        if verdict is Verdict.TAINT and vm is not None:
            is_needless = _has_taint(task, OUT_OF_SERVICE["key"]) or not self._is_member(vm)
            return Verdict.LEAVE if is_needless else verdict
        return verdict

    def _act(self, task: Task, binding: Binding, vm: Fields | None) -> None:
        verdict, vm_id = self._verdict(task, vm), binding.vm.id
        if verdict is Verdict.UNTAINT:
            _untaint(task)
        elif verdict is Verdict.TAINT:
            taints = [*task.spec.get("taints", ()), OUT_OF_SERVICE | {"timeAdded": timestamp()}]
            task.patch("add the taint out-of-service", {"spec": {"taints": taints}})
            task.event("VmStopped", f"{vm_id} is stopped, so its pods may start elsewhere")
        elif verdict is Verdict.DELETE:
            if binding.has_left:
                raise Refused(
                    "VmLeft",
                    f"the guest of {vm_id} has left this NovaCron cluster, and may still run: "
                    "delete this Node if the guest is gone",
                )
            if epoch_of(binding.vm.revision) != epoch_of(task.tenant.transport.revision):
                raise Refused(
                    "VmNotRestored",
                    f"NovaCron was restored from a backup that lacks {vm_id}, whose guest may "
                    "still run: recover the VM, or delete this Node if the guest is gone",
                )
            task.delete(f"delete it, since {vm_id} is deleted")
            task.event("VmDeleted", f"{vm_id} is deleted")


def _initialize(task: Task, vm: Fields, binding: Binding | None) -> Binding:
    """Give a Node what its VM has. The taint goes last: pods need the addresses."""
    seen = task.tenant.sighting("vm", vm["id"])
    sets_addresses = _has_taint(task, UNINITIALIZED) or not _addresses(task, "InternalIP")
    if binding is not None:
        sets_addresses = binding.sets_addresses or _has_taint(task, UNINITIALIZED)
        if epoch_of(binding.vm.revision) == epoch_of(seen.revision):
            seen = binding.vm
    uuid, has_left = _system_uuid(task), _may_run_elsewhere(vm)
    binding = Binding(vm=seen, uuid=uuid, sets_addresses=sets_addresses, has_left=has_left)
    metadata = _annotated(binding)
    if vm["flavor"]:
        metadata["labels"] = {INSTANCE_TYPE: vm["flavor"]}
    patch = {"metadata": metadata, "spec": {"providerID": PROVIDER + vm["id"]}}
    task.patch(f"record its VM {vm['name']}", patch)
    if sets_addresses and (internal := _internal_addresses(task, vm)):
        external = [ip["address"] for ip in task.tenant.having("floating-ip", "vm", vm["id"])]
        addresses = [{"type": "InternalIP", "address": address} for address in internal]
        addresses += ({"type": "ExternalIP", "address": address} for address in external)
        addresses += (a for a in task.status.get("addresses", ()) if not a["type"].endswith("IP"))
        what = f"set its addresses to {', '.join(internal + external)}"
        task.patch(what, {"status": {"addresses": addresses}}, "/status")
    if _has_taint(task, UNINITIALIZED):
        if _addresses(task, "InternalIP"):
            taints = [taint for taint in task.spec["taints"] if taint["key"] != UNINITIALIZED]
            task.patch("remove the taint uninitialized", {"spec": {"taints": taints}})
        elif vm["status"]["phase"] == "Running":
            remedy = "install its guest agent, or give the kubelet --node-ip"
            raise Refused("NoAddress", f"no address of {vm['name']} is known: {remedy}")
    return binding


def _annotated(binding: Binding) -> Fields:
    return {"annotations": {BINDING: msgspec.json.encode(binding).decode()}}


def _is_released(task: Task, vm_id: str) -> bool:
    task.leave_pass()
    query = (("target", vm_id), ("kind", "vm.release"), ("state", "succeeded"))
    return bool(task.tenant.send("GET", "/operations", query=query)["items"])


def _internal_addresses(task: Task, vm: Fields) -> list[str]:
    """The guest also reports those of its containers, so its list is the last resort."""
    provided = []
    for text in task.metadata.get("annotations", {}).get(PROVIDED_ADDRESS, "").split(","):
        with suppress(ValueError):
            provided += [] if (ip := ipaddress.ip_address(text)).is_unspecified else [str(ip)]
    nics = vm["status"]["nics"]
    assigned = [nic["address"] for nic in nics if nic["address"] and not nic["leaving"]]
    reported = vm["status"]["addresses"]
    kept = [address for address in _addresses(task, "InternalIP") if address in reported]
    return provided or assigned or kept or reported[:1]


def _addresses(task: Task, kind: str) -> list[str]:
    return [entry["address"] for entry in task.status.get("addresses", ()) if entry["type"] == kind]


def _system_uuid(task: Task) -> str:
    return str(value_at(task.status, ("nodeInfo", "systemUUID")) or "").lower()


def _binding_of(task: Task) -> Binding | None:
    """Return the Node's record of its VM, unless that is damaged or copied from another Node."""
    with suppress(msgspec.DecodeError):
        text = task.metadata.get("annotations", {}).get(BINDING, "")
        binding = msgspec.json.decode(text, type=Binding)
        if task.spec.get("providerID") == PROVIDER + binding.vm.id:
            return binding
    return None


def _has_taint(task: Task, key: str) -> bool:
    return any(taint["key"] == key for taint in task.spec.get("taints", ()))


def _is_own_taint(taint: Fields) -> bool:
    return OUT_OF_SERVICE.items() <= taint.items()


def _untaint(task: Task) -> None:
    taints = task.spec.get("taints", [])
    if any(map(_is_own_taint, taints)):
        others = [taint for taint in taints if not _is_own_taint(taint)]
        task.patch("remove the taint out-of-service", {"spec": {"taints": others}})
