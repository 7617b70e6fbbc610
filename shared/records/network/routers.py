"""Records routers, floating IPs and load balancers, which connect overlay networks to the outside.

The reasons are in docs/decisions/0063-routers.md.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import field

from shared.model import Record
from shared.parts.firewall import IpProtocol

# The id of the one ``ProtectedHosts`` record.
PROTECTED_HOSTS = "protected-hosts"


class Router(Record, frozen=True, kw_only=True):
    """Routes between the overlay networks whose ``router`` it is; ``key`` marks it in tunnels.

    With an ``outside`` network (its id), it has an ``address`` there, and ``gateways``: the ids of
    the nodes that may carry its outside traffic, the active one first.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    key: int
    outside: str = ""
    address: str = ""
    gateways: tuple[str, ...] = ()


class FloatingIp(Record, frozen=True, kw_only=True):
    """An address of the outside ``network`` (its id); the address is also its ``name``.

    ``vm`` is the id of the VM that it was last given to. It leads nowhere once that VM is deleted.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    network: str
    vm: str = ""


class LoadBalancer(Record, frozen=True, kw_only=True):
    """Spreads connections to a ``port`` of a floating IP over VMs behind a ``router`` (both ids).

    The backends are the tenant's VMs with all labels of ``selector``, or the ready members of
    ``vm_group`` (its id). ``check_s`` is the interval of the health check, 0 for none. ``health``
    has its last results by VM id.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    floating_ip: str
    router: str
    protocol: IpProtocol
    port: int
    target_port: int
    selector: dict[str, str]
    vm_group: str = ""
    check_s: int = 0
    health: dict[str, bool] = field(default_factory=dict)


class ProtectedHosts(Record, frozen=True, kw_only=True):
    """The addresses of the cluster's machines that no other record has; it exists while routers do.

    ``replicas`` has the IPv4 addresses of each replica, and ``api_ports`` its API port, also while
    it is down. ``names`` has the last known addresses of DNS names, and of etcd's members.
    ``unresolved`` are the names whose last lookup failed.
    """

    replicas: dict[str, tuple[str, ...]] = field(default_factory=dict)
    api_ports: dict[str, int] = field(default_factory=dict)
    names: dict[str, tuple[str, ...]] = field(default_factory=dict)
    unresolved: tuple[str, ...] = ()
