"""Registers overlay networks: OVN's databases on the leader, and their copies on followers."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from datetime import datetime

from msgspec.structs import replace

from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.ovn.checks import check_ovn
from controlplane.features.ovn.host_lookup import HostLookup, NoHostLookup
from controlplane.features.ovn.port import Databases, NoOvn
from controlplane.features.ovn.reconcilers.connections import Connections
from controlplane.features.ovn.reconcilers.copies import ReplicateOvnDatabase
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.features.ovn.reconcilers.status import RecordOvnStatus
from controlplane.ports.registry import Ports
from controlplane.reconcilers import loop
from controlplane.sagas.context import OvnConnections
from controlplane.services.context import Context
from controlplane.services.extensions import Checks
from controlplane.services.issue import Issue
from shared.records.coordination import Replica


def _check(context: Context, now: datetime) -> Iterable[Issue]:
    return check_ovn(context.state, context.replicas(), now)


def _defaults(ports: Ports) -> None:
    ports[Databases] = NoOvn()
    ports[HostLookup] = NoHostLookup()


def _on_replica(setup: ReplicaSetup) -> None:
    databases = setup.ports[Databases]
    copy = ReplicateOvnDatabase(
        setup.settings.name, setup.state, databases, lambda: setup.informer.replicas
    )
    setup.ports[ReplicateOvnDatabase] = copy
    setup.jobs.append(copy.run)
    setup.registration.append(
        lambda replica: replace(replica, ovn_port=databases.copy_port, has_ovn_copy=copy.has_copy)
    )
    addresses: tuple[str, ...] = ()

    def with_addresses(replica: Replica) -> Replica:
        nonlocal addresses
        # Routers keep tenants away from these, so the first router must find them registered.
        with contextlib.suppress(OSError):
            addresses = setup.ports[HostLookup].local()
        return replace(replica, addresses=addresses)

    setup.registration.append(with_addresses)


def _on_term(setup: TermSetup) -> None:
    term, ports = setup.term, setup.term.ports

    def led_before(seconds: float) -> bool:
        return setup.elected.lasts_at(term.clock.boottime_s() - seconds)

    service = ServeOvn(
        term.state,
        ports[Databases],
        ports[ReplicateOvnDatabase].reserved,
        led_before,
        setup.replica.replicas,
    )
    status = RecordOvnStatus(term, service, setup.replica.settings.name)
    setup.tasks.create_task(service.run())
    setup.tasks.create_task(loop.run(status, service.changes))
    ports[ServeOvn] = service
    ports[OvnConnections] = Connections(term.state, service)
    setup.saga_triggers.append(service.on_change)


FEATURE = Feature(
    name="ovn",
    checks=Checks(cluster=_check),
    defaults=_defaults,
    on_replica=_on_replica,
    on_term=_on_term,
)
