"""Registers clouds."""

from __future__ import annotations

from controlplane.crypto.encryption import Encryptor
from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.clouds.checks import check_clouds, cloud_figures
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.reconcilers.loops import run_clouds
from controlplane.features.clouds.routes import ROUTES
from controlplane.features.clouds.secret import account_of, with_key
from controlplane.features.clouds.services.clouds import CLOUDS
from controlplane.features.clouds.services.resources import Listings
from controlplane.features.clouds.services.vms import CLOUD_VMS, SerialLogs
from controlplane.features.clouds.unanswered_starts import UnansweredStarts
from controlplane.ports.registry import Ports
from controlplane.reconcilers.identity.reencryption import Secrets
from controlplane.services.clouds import CloudVms
from controlplane.services.extensions import Checks
from shared.providers.port import NoProviders, Providers
from shared.records.clouds import Cloud


def _reencrypt(encryptor: Encryptor, cloud: Cloud) -> Cloud:
    return with_key(encryptor, cloud, account_of(encryptor, cloud).key)


def _defaults(ports: Ports) -> None:
    ports[CloudVms] = CLOUD_VMS
    ports[Providers] = NoProviders()
    ports[Pace] = Pace()
    ports[UnansweredStarts] = UnansweredStarts()
    ports[Listings] = Listings()
    ports[SerialLogs] = SerialLogs()


def _on_replica(setup: ReplicaSetup) -> None:
    setup.figures.append(lambda _: cloud_figures(setup.context()))


def _on_term(setup: TermSetup) -> None:
    setup.tasks.create_task(run_clouds(setup.term))


FEATURE = Feature(
    name="clouds",
    requires=("costs",),
    kinds=(CLOUDS,),
    routes=ROUTES,
    secrets=(Secrets(Cloud, lambda cloud: (cloud.key_id,), _reencrypt),),
    checks=Checks(caller=check_clouds),
    defaults=_defaults,
    on_replica=_on_replica,
    on_term=_on_term,
)
