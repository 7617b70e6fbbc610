"""Defines the vault's configuration, ``/etc/novacron/vault.toml``."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from shared.errors import ConfigInvalid, FieldError
from shared.providers.settings import CloudSettings
from shared.runtime.config import Address, LogLevel
from shared.runtime.ids import looks_like_id
from shared.text.addresses import host_and_port
from shared.text.machine_addresses import address_fault, in_url
from shared.text.names import Name

STATE_DIR = Path("/var/lib/novacron/vault")
MaybeWithPort = Annotated[
    str,
    Meta(
        description="a name or an IP address, such as 10.0.0.1, or with a port [fd00::1]:8446",
        max_length=260,
    ),
]


_WITH_PORT = re.compile(r"(\[.+\]|[^:]+):[0-9]{1,5}")


class TlsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Without this table the files are in ``tls`` of ``state_dir``, where ``novacron-vault join``
    writes them.

    ``ca``: the CA of the replicas' certificates. ``peers_ca``: the CA of the agents' certificates;
    by default ``peers.crt`` beside ``ca``.
    """

    ca: Path
    peers_ca: Path | None = None
    certificate: Path
    key: Path

    @property
    def peers(self) -> Path:
        return self.peers_ca or self.ca.with_name("peers.crt")


class VaultConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``address``: where nodes and replicas reach this machine; the default port is that of
    ``listen``.

    ``min_age_days``: backups younger than this cannot be deleted; only this file sets the limit.
    """

    name: Name
    address: MaybeWithPort
    listen: Address = "0.0.0.0:8446"
    state_dir: Path = STATE_DIR
    min_age_days: Annotated[float, Meta(ge=0, description="days, 0 or more")] = 7
    log_level: LogLevel = "info"
    tls: TlsConfig | None = None
    clouds: CloudSettings = CloudSettings()


def check_identity(config: VaultConfig) -> None:
    """Raise ConfigInvalid for a name or an address with which no vault can join."""
    faults = []
    if looks_like_id(config.name):
        faults.append(FieldError("/name", "bad_format", "looks like an id"))
    if (reason := address_fault(reached_at(config)[0])) is not None:
        faults.append(FieldError("/address", "bad_format", reason))
    if faults:
        raise ConfigInvalid("of the vault", tuple(faults))


def tls_files(config: VaultConfig) -> TlsConfig:
    """Return the paths of the vault's certificates. Key and certificate are one file by default."""
    if config.tls is not None:
        return config.tls
    directory = config.state_dir / "tls"
    own = directory / "vault.pem"
    return TlsConfig(ca=directory / "ca.crt", certificate=own, key=own)


def reached_at(config: VaultConfig) -> tuple[str, int]:
    """Return the address and the port at which nodes and replicas reach the vault."""
    address = config.address
    port = host_and_port(config.listen)[1]
    if _WITH_PORT.fullmatch(address):
        return host_and_port(address)
    return address.removeprefix("[").removesuffix("]"), port


def advertised(config: VaultConfig) -> str:
    """Return ``host:port`` of ``reached_at``."""
    address, port = reached_at(config)
    return f"{in_url(address)}:{port}"
