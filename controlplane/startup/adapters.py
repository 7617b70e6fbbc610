"""Creates the real implementations of the features' ports, when a replica loads the feature."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from controlplane.crypto.encryption import Encryptor
from controlplane.features.alerts.port import Receivers
from controlplane.features.alerts.receivers import ConfiguredReceivers
from controlplane.features.ledger.files import LedgerFolder, LedgerStorage
from controlplane.features.ovn.databases import OvnDatabases
from controlplane.features.ovn.host_lookup import HostLookup, SystemHostLookup
from controlplane.features.ovn.port import Databases
from controlplane.features.traces.settings import TraceExport
from controlplane.ports.registry import Ports
from controlplane.startup.config import ControlPlaneConfig
from controlplane.startup.replica_files import index_file, ledger_directory, ovn_directory
from shared.providers.settings import CloudSettings
from shared.relay.credentials import TlsFiles
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.text.addresses import host_and_port


class Adapters(Struct, frozen=True, kw_only=True):
    """The API and the port for agents listen at ``api_host`` and ``agents_host``."""

    config: ControlPlaneConfig
    cell: str
    api_host: str
    agents_host: str
    tls: TlsFiles
    agents_ca: bytes
    encryptor: Encryptor | None
    clock: Clock
    ledger_thread: Offload
    traces: TraceExport

    def by_feature(self) -> Callable[[str], Ports]:
        """Return ``ReplicaPorts.adapters_of``. Raises ConfigInvalid.

        Adapters that check settings or read their files are created now, so that no error waits
        for a feature's first use.
        """
        is_configured = {
            "webhooks": self.config.alerts.ca is not None,
            "clouds": self.config.clouds != CloudSettings(),
        }
        ready = {feature: self._of(feature) for feature, is_set in is_configured.items() if is_set}
        return lambda feature: ready.get(feature) or self._of(feature)

    def _of(self, feature: str) -> Ports:
        ports = Ports()
        if (add := _BY_FEATURE.get(feature)) is not None:
            add(self, ports)
        return ports


def _ledger(own: Adapters, ports: Ports) -> None:
    files = LedgerFolder(ledger_directory(own.config.data_dir))
    ports[LedgerStorage] = LedgerStorage(files, own.ledger_thread)


def _alerts(own: Adapters, ports: Ports) -> None:
    ports[Receivers] = ConfiguredReceivers(own.config.alerts, own.encryptor, own.clock)


def _ovn(own: Adapters, ports: Ports) -> None:
    config, folder = own.config, ovn_directory(own.config.data_dir)
    ports[Databases] = OvnDatabases(
        folder, own.agents_host, config.ovn, own.tls, own.agents_ca, own.clock
    )
    ports[HostLookup] = SystemHostLookup([host_and_port(at)[0] for at in config.etcd.endpoints])


def _traces(own: Adapters, ports: Ports) -> None:
    ports[TraceExport] = own.traces


def _webhooks(own: Adapters, ports: Ports) -> None:
    from controlplane.features.webhooks.port import WebhookTransport
    from controlplane.features.webhooks.sink_port import SinkTransport
    from controlplane.features.webhooks.sink_transport import NetworkSinks
    from controlplane.features.webhooks.webhook_transport import HttpWebhooks

    ports[WebhookTransport] = HttpWebhooks(own.config.alerts, own.clock)
    ports[SinkTransport] = NetworkSinks(own.config.alerts)


def _sign_on(own: Adapters, ports: Ports) -> None:
    from controlplane.features.sign_on.network import NetworkTransport
    from controlplane.features.sign_on.port import ProviderTransport

    ports[ProviderTransport] = NetworkTransport()


def _certificate(own: Adapters, ports: Ports) -> None:
    from controlplane.features.certificate.responder import ChallengeResponder
    from controlplane.features.certificate.transport import AcmeTransport, HttpsTransport

    ports[AcmeTransport] = HttpsTransport()
    ports[ChallengeResponder] = ChallengeResponder(own.api_host)


def _cell_calls(own: Adapters, ports: Ports) -> None:
    from controlplane.outbound.cells.port import CellCalls
    from controlplane.outbound.cells.tls_cells import TlsCells

    ports[CellCalls] = TlsCells()


def _federation(own: Adapters, ports: Ports) -> None:
    from controlplane.features.federation.index.slot import IndexSlot

    _cell_calls(own, ports)
    ports[IndexSlot] = IndexSlot(index_file(own.config.data_dir))


def _clouds(own: Adapters, ports: Ports) -> None:
    from controlplane.features.clouds.providers.process import ProviderProcesses
    from shared.providers.port import Providers

    ports[Providers] = ProviderProcesses(own.config.clouds)


def _exports(own: Adapters, ports: Ports) -> None:
    from controlplane.features.exports.port import VaultDisks
    from controlplane.features.exports.tls_disks import TlsVaultDisks

    ports[VaultDisks] = TlsVaultDisks(own.cell, own.tls, own.agents_ca)


def _encryption(own: Adapters, ports: Ports) -> None:
    from controlplane.features.encryption.https import HttpsKeyServers
    from controlplane.features.encryption.port import KeyServers

    ports[KeyServers] = HttpsKeyServers(own.config.images)


_BY_FEATURE = {
    "ledger": _ledger,
    "alerts": _alerts,
    "ovn": _ovn,
    "traces": _traces,
    "webhooks": _webhooks,
    "sign_on": _sign_on,
    "certificate": _certificate,
    "federation": _federation,
    "clouds": _clouds,
    "exports": _exports,
    "encryption": _encryption,
    "peers": _cell_calls,
}
