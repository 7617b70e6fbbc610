"""Finds the permissions and objects that the controller lacks, in Kubernetes and in NovaCron."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from http import HTTPStatus
from itertools import product

from controlplane.cli.kubernetes.kube_api import KubeApi, KubeError, path_of
from controlplane.cli.kubernetes.manifests import rights_for
from controlplane.cli.kubernetes.names import RESOURCE_KINDS, SYSTEM_NAMESPACE, VM_LABEL, Settings
from controlplane.cli.kubernetes.services import service_uid_of
from controlplane.cli.kubernetes.tenant import Tenant
from sdk.errors import ClientError
from sdk.objects import Fields
from sdk.objects.validation import nearest

# Of one load balancer.
BACKENDS_MAX = 64
_FOR_SERVICES = ("floating-ips", "load-balancers", "security-groups")
_FOR_RESOURCES = ("vms", "vm-groups", "volumes", "templates")
# Comparisons resolve names, leave the power of a VM to its schedule, and protect standby copies.
_COMPARED = ("flavors", "images", "pools", "schedules", "ssh-keys", "standbys")
_NODE_PORT_RULE = re.compile(r"((?:tcp|udp):3[0-2][0-9]{3})(?:@.*)?")

Check = Callable[[Settings, KubeApi, Tenant], Iterator[str]]


def permissions_for(settings: Settings) -> list[str]:
    """Return the scopes that the controller's API key needs."""
    written = _FOR_SERVICES + (_FOR_RESOURCES if settings.namespaces else ())
    compared = _COMPARED if settings.namespaces else ()
    read = ("vms", "networks", "operations", "routers", *written, *compared)
    needed = {f"{kind}:read" for kind in read} | {f"{kind}:write" for kind in written}
    if settings.namespaces:
        needed.add("tenant-networks:write")
    return sorted(needed)


def find_problems(settings: Settings, kube: KubeApi, tenant: Tenant) -> tuple[list[str], list[str]]:
    """Return the errors, and the warnings about what Services will lack."""

    def findings(*checks: Check) -> Iterator[str]:
        for check in checks:
            try:
                yield from check(settings, kube, tenant)
            except ClientError as error:
                yield f"a check could not be made: {error}"

    errors = list(dict.fromkeys(findings(_kubernetes_rights, _manifests, _novacron_rights)))
    return errors, [] if errors else list(findings(_network, _members, _orphans))


def _apply_command(settings: Settings) -> str:
    namespaces = "".join(f" --namespace {namespace}" for namespace in settings.namespaces)
    return f"novacron kubernetes manifests --name {settings.name}{namespaces} | kubectl apply -f -"


def _kubernetes_rights(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    for right in rights_for(settings):
        missing = []
        for resource, verb in product(right.resources, right.verbs):
            plural, _, part = resource.partition("/")
            attributes = {"group": right.group, "namespace": right.namespace, "name": right.name}
            attributes |= {"verb": verb, "resource": plural, "subresource": part}
            review = {"spec": {"resourceAttributes": attributes}}
            if not kube.send("POST", path_of("SelfSubjectAccessReview"), review)["status"][
                "allowed"
            ]:
                missing.append(f"{verb} {resource}")
        if missing:
            where = f" in the namespace {right.namespace}" if right.namespace else ""
            remedy = _apply_command(settings)
            yield f"Kubernetes does not allow {', '.join(missing)}{where}: {remedy}"


def _manifests(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    paths = {f"the Lease {settings.account}": path_of("Lease", SYSTEM_NAMESPACE, settings.account)}
    for kind in RESOURCE_KINDS if settings.namespaces else ():
        paths[f"the kind {kind}"] = f"{path_of(kind)}?limit=1"
    missing = []
    for what, path in paths.items():
        try:
            kube.send("GET", path)
        except KubeError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                missing.append(what)
            elif error.status != HTTPStatus.FORBIDDEN:  # The rights have their own check.
                raise
    if missing:
        yield f"Kubernetes lacks {', '.join(missing)}: {_apply_command(settings)}"


def _novacron_rights(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    me = tenant.me
    if not me["tenant"]:
        yield "the API key is for no single tenant: name one in NOVACRON_TENANT"
    elif missing := [name for name in permissions_for(settings) if name not in me["permissions"]]:
        remedy = "give it the role operator, and a key with these scopes"
        yield f"NovaCron does not allow {me['name']} {', '.join(missing)}: {remedy}"
    if me.get("plan_only"):
        yield "the API key is plan-only, which is enough only for --dry-run: create another"


def _network(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    group, outside = settings.security_group, settings.outside
    if not tenant.having("security-group", "name", group):
        yield f"the tenant has no security group {group}: novacron security-group create {group}"
    networks = [network["name"] for network in tenant.all("network") if network["uplink"]]
    routers = [router["name"] for router in tenant.having("router", "outside", outside)]
    if not outside:
        yield "without --outside, only Services with a loadBalancerIP get an address"
    elif outside not in networks:
        yield f"there is no outside network {outside}: {_nearest(outside, networks)}"
    elif not routers:
        yield f"the tenant has no router there: novacron router create NAME --outside {outside}"
    elif settings.router and settings.router not in routers:
        yield f"no router {settings.router} is at {outside}: {_nearest(settings.router, routers)}"
    elif len(routers) > 1 and not settings.router:
        yield f"the tenant has several routers at {outside}: choose one with --router"


def _members(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    clusters: dict[str, list[Fields]] = {}
    for vm in tenant.all("vm"):
        if VM_LABEL in vm["labels"]:
            clusters.setdefault(vm["labels"][VM_LABEL], []).append(vm)
    if settings.name not in clusters:
        hint = _nearest(settings.name, list(clusters))
        yield f"no VM has the label {VM_LABEL}={settings.name}: {hint}"
    group = settings.security_group
    members = [vm for vm in tenant.all("vm") if settings.selector.items() <= vm["labels"].items()]
    if settings.name in clusters and not 0 < len(members) <= BACKENDS_MAX:
        remedy = f"choose 1 to {BACKENDS_MAX} with --backend-label"
        yield f"{len(members)} VMs would be the backends of each load balancer: {remedy}"
    if names := [vm["name"] for vm in members if group not in _first_groups(vm)]:
        remedy = f"novacron vm nic set VM NETWORK --group default --group {group}"
        yield f"the first NIC of {', '.join(names[:10])} lacks the group {group}: {remedy}"


def _first_groups(vm: Fields) -> list[str]:
    return [group for nic in vm["spec"]["nics"][:1] for group in nic.get("groups") or ()]


def _orphans(settings: Settings, kube: KubeApi, tenant: Tenant) -> Iterator[str]:
    """They are never deleted: with a wrong kubeconfig, all load balancers look like this."""
    listed = tenant.all("load-balancer")
    balancers = [found for found in listed if found["selector"].get(VM_LABEL) == settings.name]
    uids = {"", *(service["metadata"]["uid"] for service in kube.list("Service"))}
    for balancer in balancers:
        if service_uid_of(balancer) not in uids:
            port = f"{balancer['protocol']}:{balancer['target_port']}"
            yield (
                f"the load balancer {balancer['name']} has no Service here: if that is gone, "
                f"delete it, its floating IP {balancer['floating_ip']} and its rules for {port}"
            )
    ports = {f"{balancer['protocol']}:{balancer['target_port']}" for balancer in balancers}
    for group in tenant.having("security-group", "name", settings.security_group):
        for rule in filter(None, map(_NODE_PORT_RULE.fullmatch, group["allow"])):
            if rule[1] not in ports:
                remedy = f"novacron security-group set {group['name']} --revoke {rule[0]}"
                yield f"no load balancer leads to the open node port {rule[1]}: {remedy}"


def _nearest(name: str, known: list[str]) -> str:
    return nearest(name, known) if known else "the tenant has none"
