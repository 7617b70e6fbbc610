"""Defines the agent's configuration, ``/etc/novacron/agent.toml``."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal

from msgspec import Meta, Struct

from shared.errors import ConfigInvalid, FieldError
from shared.runtime.config import Address, BareAddress, LogLevel
from shared.runtime.ids import looks_like_id
from shared.text.addresses import host_and_port
from shared.text.machine_addresses import address_fault
from shared.text.names import Name

PciAddress = Annotated[
    str,
    Meta(
        description="PCI addresses, such as 0000:3b:00.0",
        pattern=r"^[0-9a-f]{4}:[0-9a-f]{2}:[01][0-9a-f]\.[0-7]$",
    ),
]
UsbSelector = Annotated[
    str,
    Meta(
        description="USB IDs in lower case, such as 0529:0001, or ports, such as 1-2.3",
        pattern=r"^([0-9a-f]{4}:[0-9a-f]{4}|[1-9][0-9]*-[1-9][0-9]*(\.[1-9][0-9]*)*)$",
    ),
]
AbsolutePath = Annotated[str, Meta(description="absolute paths", pattern=r"^/")]
POOL_ROOTS = ("/data", "/mnt", "/srv", "/tank")

FILES_SOCKET = Path("/run/novacron-files.sock")


class TlsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An agent that joins with a token keeps key and certificate in one file: give ``certificate``
    and ``key`` the same path, and set ``peers_ca``.

    ``ca``: the CA of the replicas' certificates. ``peers_ca``: the CA of other agents'
    certificates; by default ``ca``.
    """

    ca: Path
    certificate: Path
    key: Path
    peers_ca: Path | None = None


class HypervisorConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``shared_pools``: the ``pools`` that are on storage shared with other nodes.

    ``image_pool``: holds the node's copies of images, for its own disks only. ``virtualization``:
    ``auto`` runs guests under KVM if a tiny guest, started once per boot of the node, shows that it
    works, and emulates them otherwise. ``probe_kvm``: false is an older name of ``emulated``.
    ``qemu_tls_dir``: contains the certificates that encrypt migrations, as in QEMU's qemu.conf.
    ``pool_roots``: ``novacron pool create`` may use directories below these. ``disk_leases``:
    whether qemu.conf has ``lock_manager = "lockd"``, which ``pool create --shared`` requires; by
    default true if there are ``shared_pools``.
    """

    driver: Literal["libvirt"] = "libvirt"
    uri: str = "qemu:///system"
    artefact_dir: Path = Path("/var/lib/novacron/artefacts")
    pools: tuple[str, ...] = ("default",)
    shared_pools: tuple[str, ...] = ()
    pool_roots: tuple[AbsolutePath, ...] = POOL_ROOTS
    disk_leases: bool | None = None
    console_pool: str = "novacron-console"
    image_pool: str = "novacron-images"
    virtualization: Literal["auto", "kvm", "emulated"] = "auto"
    probe_kvm: bool = True
    qemu_tls_dir: Path = Path("/etc/pki/qemu")


class CapacityConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The node's capacity for VMs; by default all CPUs and memory."""

    cpus: Annotated[int, Meta(ge=0)] | None = None
    memory_mib: Annotated[int, Meta(ge=0)] | None = None


class DevicesConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """PCI and USB devices for passthrough. VMs request them by NAME, such as gpu.

    ``addresses``: as ``lspci -D`` shows them. ``usb``: vendor:product as ``lsusb`` shows it, or
    for identical devices the port, as named in /sys/bus/usb/devices.
    """

    NEEDS_EITHER = ("addresses", "usb")

    addresses: tuple[PciAddress, ...] = ()
    usb: tuple[UsbSelector, ...] = ()


class MetricsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    listen: Address = "127.0.0.1:9177"


class TelemetryConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The control plane keeps one point per five seconds."""

    sample_period_s: float = 5.0
    batch_period_s: float = 10.0


class RelayConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Other nodes reach libvirtd at ``libvirt_socket`` through ``listen``.

    ``files_socket`` is where ``novacron-files.socket`` listens, which opens disk files for copies.
    """

    listen: Address = "0.0.0.0:8445"
    libvirt_socket: Path = Path("/run/libvirt/libvirt-sock")
    files_socket: Path = FILES_SOCKET


class OvnConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Required for the node to run VMs on overlay networks.

    ``address``: the IP address of this node's tunnels, the same as ``ovn-encap-ip``.
    ``switch_run_dir``: contains the pid files of Open vSwitch. ``controller_run_dir``: contains the
    pid file of ovn-controller. ``controller_program``: is run to read the OVN version.
    ``uplinks``: maps each uplink's name to the Linux bridge through which routers reach it.
    """

    address: str
    uplinks: dict[Name, str] = {}
    switch_run_dir: Path = Path("/run/openvswitch")
    controller_run_dir: Path = Path("/run/ovn")
    controller_program: Path = Path("/usr/bin/ovn-controller")


class AgentConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``controlplane``: the address at which each replica accepts agents.

    ``labels``: node labels for placement rules. ``networks``: maps each network name to a bridge on
    this node. ``migration_address``: this node's IP address in a dedicated network for migrations,
    clones and standbys.
    """

    node_name: Name
    state_dir: Path = Path("/var/lib/novacron/agent")
    address: BareAddress
    migration_address: str = ""
    controlplane: tuple[Address, ...]
    log_level: LogLevel = "info"
    labels: dict[str, str] = {}
    networks: dict[str, str] = {}
    devices: dict[Name, DevicesConfig] = {}
    tls: TlsConfig
    hypervisor: HypervisorConfig = HypervisorConfig()
    capacity: CapacityConfig = CapacityConfig()
    metrics: MetricsConfig = MetricsConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    relay: RelayConfig = RelayConfig()
    ovn: OvnConfig | None = None

    @property
    def fence_file(self) -> Path:
        return self.state_dir / "fence"


def check_identity(config: AgentConfig) -> None:
    """Raise ConfigInvalid for a name or an address with which no node can join."""
    faults = []
    if looks_like_id(config.node_name):
        faults.append(FieldError("/node_name", "bad_format", "looks like an id"))
    if (reason := address_fault(config.address)) is not None:
        faults.append(FieldError("/address", "bad_format", reason))
    if config.ovn is not None and (reason := _ip_fault(config.ovn.address, "tunnel")):
        faults.append(FieldError("/ovn/address", "bad_format", reason))
    if config.migration_address:
        if reason := _ip_fault(config.migration_address, "migration"):
            faults.append(FieldError("/migration_address", "bad_format", reason))
        if host_and_port(config.relay.listen)[0] not in ("0.0.0.0", "::"):
            reason = "with migration_address, the relay must listen on all addresses: use 0.0.0.0"
            faults.append(FieldError("/relay/listen", "not_allowed", reason))
    if faults:
        raise ConfigInvalid("of the agent", tuple(faults))


def _ip_fault(address: str, purpose: str) -> str | None:
    try:
        ipaddress.ip_address(address)
    except ValueError:
        return (
            f"{address!r} is not an IP address: specify this node's {purpose} address, without "
            "a prefix length"
        )
    return address_fault(address)


def check_pools(config: HypervisorConfig) -> None:
    """Raise ConfigInvalid if ``shared_pools`` names a pool that is not among ``pools``."""
    unknown_pools = sorted(set(config.shared_pools) - set(config.pools))
    if unknown_pools:
        message = f"{', '.join(unknown_pools)}: not among pools"
        fault = FieldError("/hypervisor/shared_pools", "unknown_pool", message)
        raise ConfigInvalid("of the agent", (fault,))


def check_devices(devices: Mapping[str, DevicesConfig]) -> None:
    """Raise ConfigInvalid if an address is named twice: only one guest can have a device."""
    seen: dict[str, str] = {}
    faults = []
    for name, config in devices.items():
        for field, addresses in (("addresses", config.addresses), ("usb", config.usb)):
            for address in addresses:
                first = seen.setdefault(address, name)
                if first != name or addresses.count(address) > 1:
                    message = f"{address} is already among the devices {first!r}: list it once"
                    faults.append(FieldError(f"/devices/{name}/{field}", "duplicate", message))
    if faults:
        raise ConfigInvalid("of the agent", tuple(dict.fromkeys(faults)))
