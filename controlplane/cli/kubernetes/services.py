"""Gives each Service of type LoadBalancer a floating IP, load balancers and firewall rules.

A load balancer has the Service's UID in its name. The rules for its node port are the Service's, so
they exist only while it does. A floating IP has no name: the request for it, and then its id, are
recorded in the Service's status, which users can neither copy nor edit.
"""

from __future__ import annotations

import ipaddress
from contextlib import suppress

from msgspec import Struct

from controlplane.cli.kubernetes.names import GROUP, Settings
from controlplane.cli.kubernetes.node_ports import ANYWHERE, NodePortRules
from controlplane.cli.kubernetes.task import Mode, Refused, Task
from controlplane.cli.kubernetes.tenant import Sighting, Tenant, is_verdict
from sdk.errors import ApiError
from sdk.objects import Fields
from sdk.objects.inventory import path_of

CLASS = f"{GROUP}/load-balancer"
READY = f"{GROUP}/Ready"
# Its message is "KEY NETWORK TENANT" while it is false, and then "ID TENANT REVISION".
ALLOCATED = f"{GROUP}/AddressAllocated"
RANGES_ANNOTATION = "service.beta.kubernetes.io/load-balancer-source-ranges"
CHECK_S = 5
PREFIX = "k8s-"


class Wanted(Struct, frozen=True):
    """``balancers`` are the bodies of their creation, by name; ``sources`` may connect."""

    balancers: dict[str, Fields]
    sources: list[ipaddress.IPv4Network]


def is_served(service: Fields) -> bool:
    spec = service["spec"]
    is_ours = spec.get("type") == "LoadBalancer" and spec.get("loadBalancerClass", CLASS) == CLASS
    return is_ours and "deletionTimestamp" not in service["metadata"]


def service_uid_of(balancer: Fields) -> str:
    """Return the UID in a load balancer's name; empty if no Service has named it."""
    name: str = balancer["name"]
    return name.removeprefix(PREFIX).rsplit("-", 2)[0] if name.startswith(PREFIX) else ""


class Services:
    kind = "Service"

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        # No address is released that a Service asks for.
        self._asked_for: set[str] = set()

    def prepare(self, items: list[Fields], tenant: Tenant) -> None:
        self._asked_for = {_asked_address(item["spec"]) for item in items}
        _fetch_lists(tenant)

    def report(self, task: Task, reason: str, message: str) -> None:
        task.set_condition(READY, False, reason, message)

    def reconcile(self, task: Task) -> None:
        balancers = task.tenant.having("load-balancer", "service", task.metadata["uid"])
        if not is_served(task.item):
            if balancers or task.has_finalizer() or task.condition(ALLOCATED):
                self._clean_up(task)
            elif task.condition(READY):
                _drop_condition(task, READY)
            return
        rules = NodePortRules(task, self._group(task.tenant))
        try:
            self._serve(task, balancers, rules)
        except (ApiError, Refused):
            # Whatever else is wrong, a port closes to the sources that have been removed.
            sources, faults = _sources_of(task)
            for balancer in () if faults else balancers:
                with suppress(ApiError):
                    rules.narrow(balancer, sources)
            raise

    def _serve(self, task: Task, balancers: list[Fields], rules: NodePortRules) -> None:
        wanted = self._wanted(task)
        if self._group(task.tenant) is None:
            name = self._settings.security_group
            raise Refused(
                "NoSecurityGroup",
                f"the tenant has no security group {name}: run novacron security-group create "
                f"{name}, and add it to the NICs of the nodes' VMs",
            )
        chosen = _chosen_address(task, wanted)
        task.set_finalizer(present=True)
        address = chosen or self._own_address(task, balancers)
        balancers = _converge(task, wanted, address, balancers, rules)
        if chosen and task.condition(ALLOCATED):
            _release_address(task, self._asked_for)
        _publish(task, wanted, address, balancers)

    def _wanted(self, task: Task) -> Wanted:
        """Raises Refused with every reason."""
        spec, settings, balancers, faults = task.spec, self._settings, {}, []
        if "IPv4" not in spec["ipFamilies"] or spec.get("ipFamilyPolicy") == "RequireDualStack":
            faults.append("load balancers have no IPv6: use ipFamilies: [IPv4]")
        for port in spec.get("ports", ()):
            protocol = port["protocol"].lower()
            if protocol not in ("tcp", "udp"):
                faults.append(f"port {port['port']} has {port['protocol']}: use TCP or UDP")
            elif not port.get("nodePort"):
                remedy = "set allocateLoadBalancerNodePorts: true"
                faults.append(f"port {port['port']} has no node port: {remedy}")
            else:
                balancers[f"{PREFIX}{task.metadata['uid']}-{protocol}-{port['port']}"] = {
                    "protocol": protocol,
                    "port": port["port"],
                    "target_port": port["nodePort"],
                    "selector": settings.selector,
                    "check_s": CHECK_S if protocol == "tcp" else 0,
                    **({"router": settings.router} if settings.router else {}),
                }
        sources, invalid = _sources_of(task)
        faults += invalid
        if faults:
            raise Refused("Unsupported", "; ".join(faults))
        return Wanted(balancers, sources)

    def _group(self, tenant: Tenant) -> Fields | None:
        groups = tenant.having("security-group", "name", self._settings.security_group)
        return groups[0] if groups else None

    def _own_address(self, task: Task, balancers: list[Fields]) -> str:
        """Return the address of a Service without loadBalancerIP; allocate it if there is none."""
        if not task.condition(ALLOCATED) and balancers:
            return str(balancers[0]["floating_ip"])  # that of an earlier loadBalancerIP
        if (found := _allocated(task)) is None:
            if not self._settings.outside:
                remedy = "start the controller with --outside, or set loadBalancerIP"
                raise Refused("NoOutsideNetwork", f"no address can be allocated: {remedy}")
            # With the version in it, a second address has another key than the first.
            key = f"{task.metadata['uid']}/{task.metadata['resourceVersion']}"
            request = f"{key} {self._settings.outside} {task.tenant.me['tenant']}"
            task.set_condition(ALLOCATED, False, "Requested", request)
            found = _allocate(task)
        return str(found["address"])

    def _clean_up(self, task: Task) -> None:
        """Remove what the Service has got, by lists that are newer than its deletion."""
        task.leave_pass()
        tenant = task.tenant = task.tenant.renewed()
        _fetch_lists(tenant)
        _allocated(task)  # Raises if this key is not the one of the Service's tenant.
        rules = NodePortRules(task, self._group(tenant))
        for balancer in tenant.having("load-balancer", "service", task.metadata["uid"]):
            _delete_balancer(task, balancer, rules)
        for port in task.spec.get("ports", ()):  # Somebody may have deleted a load balancer.
            rules.open(
                {"protocol": port["protocol"].lower(), "target_port": port.get("nodePort")}, []
            )
        _release_address(task, self._asked_for)
        _drop_condition(task, READY)
        task.set_finalizer(present=False)


def _fetch_lists(tenant: Tenant) -> None:
    for kind in ("floating-ip", "security-group"):
        tenant.all(kind)
    for balancer in tenant.all("load-balancer"):
        balancer["service"] = service_uid_of(balancer)


def _sources_of(task: Task) -> tuple[list[ipaddress.IPv4Network], list[str]]:
    """Return who may connect, and the faults of the source ranges."""
    annotated = task.metadata.get("annotations", {}).get(RANGES_ANNOTATION, "").strip()
    ranges = task.spec.get("loadBalancerSourceRanges") or (annotated and annotated.split(","))
    sources, faults = [], []
    for text in ranges or [str(ANYWHERE)]:
        try:
            source = ipaddress.ip_network(text.strip(), strict=False)
        except ValueError:
            faults.append(f"the source range {text!r} is not valid: write it as 10.0.0.0/8")
        else:
            # With only IPv6 ranges, nobody may connect.
            sources += [source] if isinstance(source, ipaddress.IPv4Network) else []
    return list(ipaddress.collapse_addresses(sources)), faults


def _asked_address(spec: Fields) -> str:
    return str(spec.get("loadBalancerIP", "")).strip()


def _chosen_address(task: Task, wanted: Wanted) -> str:
    """Return the Service's loadBalancerIP, if it has one. Raises Refused if that is unusable."""
    if not (address := _asked_address(task.spec)):
        return ""
    found = task.tenant.having("floating-ip", "address", address)
    if not found:
        remedy = "allocate it with novacron floating-ip create, or remove loadBalancerIP"
        raise Refused("AddressNotFound", f"the tenant has no floating IP {address}: {remedy}")
    ports = {(body["protocol"], body["port"]) for body in wanted.balancers.values()}
    users = [f"the VM {found[0]['vm_name']}"] if found[0]["vm"] else []
    for other in task.tenant.having("load-balancer", "floating_ip", address):
        if other["name"] not in wanted.balancers and (other["protocol"], other["port"]) in ports:
            users.append(f"the load balancer {other['name']}")
    if users:
        raise Refused("AddressInUse", f"{address} is used by {', '.join(users)}: choose another")
    return str(address)


def _allocated(task: Task) -> Fields | None:
    """Return the floating IP that was allocated for the Service; None if there is none any more."""
    if not (record := task.condition(ALLOCATED)):
        return None
    if record["status"] == "True":
        seen = Sighting(*record["message"].split())
        if listed := task.tenant.listed("floating-ip", seen.id):
            return listed
        task.leave_pass()
        return task.tenant.fetch("floating-ip", seen)
    # The request may have been carried out, and only repeating it tells.
    with suppress(_NotAllocated):
        return _allocate(task)
    return None


class _NotAllocated(ApiError):
    """The API has refused the request for an address, so it has allocated none."""


def _allocate(task: Task) -> Fields:
    """Send the request that the Service's condition has, and record its result."""
    key, network, tenant = task.condition(ALLOCATED)["message"].split()
    if tenant != task.tenant.me["tenant"]:
        raise Refused("OtherTenant", f"its address is in the tenant {tenant}: use a key of that")
    try:
        found: Fields = task.write(
            f"allocate a floating IP in {network}",
            lambda: task.tenant.send("POST", "/floating-ips", {"network": network}, key=key),
            {"id": "(new)", "address": "(new)", "vm": None},
        )
    except ApiError as error:
        if not is_verdict(error):
            raise
        _drop_condition(task, ALLOCATED)
        raise _NotAllocated(error.problem) from error
    seen = task.tenant.sighting("floating-ip", found["id"])
    task.set_condition(ALLOCATED, True, "Allocated", f"{seen.id} {seen.tenant} {seen.revision}")
    return found


def _release_address(task: Task, keep: set[str]) -> None:
    """Release the Service's own address, unless it is in ``keep`` or somebody else uses it now."""
    found = _allocated(task)
    if found is not None and found["address"] not in keep:
        path = path_of("floating-ip", found["id"])
        try:
            task.write(
                f"release {found['address']}", lambda: task.tenant.send("DELETE", path), None
            )
        except ApiError as error:
            if error.problem.code != "in_use":
                raise
            now = task.tenant.send("GET", path)
            if any(task.metadata["uid"] in name for name in now["load_balancers"]):
                raise
            task.event("AddressKept", f"{found['address']} stays: {error.message}")
    _drop_condition(task, ALLOCATED)


def _converge(
    task: Task, wanted: Wanted, address: str, balancers: list[Fields], rules: NodePortRules
) -> list[Fields]:
    """Return the load balancers. A rule is added after its load balancer, and removed before."""
    kept = {}
    for balancer in balancers:
        if balancer["name"] in wanted.balancers and balancer["floating_ip"] == address:
            kept[balancer["name"]] = balancer
        else:
            _delete_balancer(task, balancer, rules)
    for name, body in wanted.balancers.items():
        if name in kept:
            kept[name] = _update_balancer(task, kept[name], body, rules)
    for name, body in wanted.balancers.items():
        if name not in kept:
            kept[name] = _create_balancer(task, body | {"name": name, "floating_ip": address})
        if rules.open(kept[name], wanted.sources) and task.mode is Mode.WRITE:
            kept[name] = _read_again(task, kept[name], rules)
    return list(kept.values())


def _read_again(task: Task, balancer: Fields, rules: NodePortRules) -> Fields:
    """Return a load balancer after a change of its rules; take those back if it is gone."""
    try:
        found: Fields = task.tenant.send("GET", path_of("load-balancer", balancer["id"]))
    except ApiError as error:
        if error.problem.code == "not_found":
            rules.take_back(balancer)
        raise
    return found


def _create_balancer(task: Task, body: Fields) -> Fields:
    created: Fields = task.write(
        f"create a load balancer for {body['protocol']}:{body['port']} at {body['floating_ip']}",
        lambda: task.tenant.send("POST", "/load-balancers", body),
        body | {"backends": [], "warnings": []},
    )
    return created


def _update_balancer(task: Task, balancer: Fields, body: Fields, rules: NodePortRules) -> Fields:
    fields = ("target_port", "selector", "check_s")
    if not (patch := {name: body[name] for name in fields if body[name] != balancer[name]}):
        return balancer
    if "target_port" in patch:
        rules.open(balancer, [])
    updated: Fields = task.write(
        f"change {', '.join(patch)} of the load balancer {balancer['name']}",
        lambda: task.tenant.send("PATCH", path_of("load-balancer", balancer["id"]), patch),
        balancer | patch,
    )
    return updated


def _delete_balancer(task: Task, balancer: Fields, rules: NodePortRules) -> None:
    rules.open(balancer, [])
    task.write(
        f"delete the load balancer {balancer['name']}",
        lambda: task.tenant.send("DELETE", path_of("load-balancer", balancer["id"])),
        None,
    )


def _publish(task: Task, wanted: Wanted, address: str, balancers: list[Fields]) -> None:
    """Show the address once a backend serves; it then stays for as long as the Service has it."""
    problems = [problem for problem in map(_why_not_serving, balancers) if problem]
    ingress = task.status.get("loadBalancer", {}).get("ingress") or []
    is_shown = [entry.get("ip") for entry in ingress] == [address]
    status: Fields = {}
    if not is_shown and (ingress or len(problems) < len(balancers)):
        is_serving = len(problems) < len(balancers)
        status["loadBalancer"] = {"ingress": [{"ip": address}] if is_serving else None}
    if exposed := [b for b in balancers if _is_open_beyond(b, wanted.sources)]:
        ports = ", ".join(f"{b['protocol']}:{b['target_port']}" for b in exposed)
        message = (
            f"another rule opens {ports} beyond the source ranges, or a node's VM is unfiltered: "
            f"see novacron load-balancer show {exposed[0]['name']}"
        )
        task.set_condition(READY, False, "SourceRangesNotEnforced", message, **status)
    elif problems:
        task.set_condition(READY, False, "NoBackend", "; ".join(problems), **status)
    else:
        task.set_condition(READY, True, "Serving", **status)


def _why_not_serving(balancer: Fields) -> str:
    good = "healthy" if balancer["check_s"] else "unchecked"
    backends = balancer["backends"]
    if any(backend["state"] == good and not backend["blocked"] for backend in backends):
        return ""
    states = {"blocked by its security groups" if b["blocked"] else b["state"] for b in backends}
    why = f"each backend is {' or '.join(sorted(states))}" if states else "it has no backend"
    return ", ".join((f"{balancer['protocol']}:{balancer['port']}: {why}", *balancer["warnings"]))


def _is_open_beyond(balancer: Fields, sources: list[ipaddress.IPv4Network]) -> bool:
    if sources == [ANYWHERE]:
        return False
    opened = {text for backend in balancer["backends"] for text in backend["sources"] or ()}
    subnets = map(ipaddress.IPv4Network, opened - set(map(str, sources)))
    return any(not any(map(subnet.subnet_of, sources)) for subnet in subnets)


def _drop_condition(task: Task, kind: str) -> None:
    if task.condition(kind):
        others = [found for found in task.status["conditions"] if found["type"] != kind]
        task.patch(f"remove {kind}", {"status": {"conditions": others or None}}, "/status")
