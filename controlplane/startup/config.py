"""Defines the control plane's configuration, ``/etc/novacron/controlplane.toml``."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.ovn.settings import OvnSettings
from controlplane.features.traces.settings import TraceSettings
from controlplane.images.settings import ImageSettings
from controlplane.scheduler.request import SchedulerSettings
from controlplane.sessions.agent_sessions import AgentSessionSettings
from controlplane.store.election import ElectionSettings
from controlplane.store.port import ETCD_QUOTA_BYTES
from controlplane.telemetry.prometheus_query import PrometheusSettings
from shared.providers.settings import CloudSettings
from shared.runtime.config import Address, LogLevel, Url
from shared.runtime.timeouts import TIMEOUT_FACTOR

DEFAULT_CONFIG = Path("/etc/novacron/controlplane.toml")


class ApiConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``advertise``: the URL that clients and other replicas use."""

    listen: Address = "0.0.0.0:8443"
    advertise: Url


class AgentsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    listen: Address = "0.0.0.0:8444"
    advertise: Address


class TlsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    ca: Path
    certificate: Path
    key: Path


class EtcdConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Without ``tls`` the connection to etcd is not encrypted, which is safe only on loopback.

    ``quota_bytes``: the ``--quota-backend-bytes`` of its members, which etcd does not report.
    """

    endpoints: tuple[Address, ...]
    quota_bytes: Annotated[int, Meta(ge=1)] = ETCD_QUOTA_BYTES
    tls: TlsConfig | None = None


class EnrolmentConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The CAs that sign nodes' certificates. A file may hold several: the first one signs, and all
    are trusted.

    ``certificate_lifetime_s``: agents renew their certificates halfway through their lifetime.
    """

    agents_ca: Path
    agents_ca_key: Path
    qemu_ca: Path
    qemu_ca_key: Path
    certificate_lifetime_s: Annotated[float, Meta(ge=60, le=90 * 86400)] = 7 * 86400.0


class EncryptionConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``keys``: file with the keys that encrypt secrets in etcd; must be identical on every
    replica.
    """

    keys: Path


class BootstrapConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The files created by ``novacron init``; read at every start, but used only while the cluster
    is new.
    """

    cluster_file: Path
    admin_key_file: Path


class BackupsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``keys_file``: an encrypted copy of the CAs' keys, which is stored in backup targets
    alongside the control plane's own backups.
    """

    keys_file: Path | None = None


class ControlPlaneConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    name: str
    data_dir: Path = Path("/var/lib/novacron/controlplane")
    log_level: LogLevel = "info"
    api: ApiConfig
    agents: AgentsConfig
    tls: TlsConfig
    etcd: EtcdConfig
    bootstrap: BootstrapConfig
    enrolment: EnrolmentConfig | None = None
    sealing: EncryptionConfig | None = None
    election: ElectionSettings = ElectionSettings().stretched(TIMEOUT_FACTOR)
    sessions: AgentSessionSettings = AgentSessionSettings()
    scheduler: SchedulerSettings = SchedulerSettings()
    migrations: MigrationLimits = MigrationLimits()
    images: ImageSettings = ImageSettings()
    ovn: OvnSettings = OvnSettings()
    alerts: AlertSettings = AlertSettings()
    clouds: CloudSettings = CloudSettings()
    prometheus: PrometheusSettings | None = None
    traces: TraceSettings = TraceSettings()
    backups: BackupsConfig = BackupsConfig()
