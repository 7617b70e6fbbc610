"""Defines the directories of a cluster on one machine; for root, those of the Ansible roles.

The playbooks can therefore extend a cluster that `novacron up` created.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

REPLICA_USER = "novacron"
AGENT_USER = "novacron-agent"
MEMBER_USER = "etcd"
VAULT_USER = "novacron-vault"
UNIT_DIR = Path("/etc/systemd/system")
# In start order. The roles install the last two as well, and use Debian's own etcd unit.
SERVICES = ("novacron-etcd", "novacron-controlplane", "novacron-agent")
# Optional, unlike the others.
VAULT_SERVICE = "novacron-vault"
# The default of the role `vault`, which therefore can take over the targets in it.
BACKUPS_DIR = Path("/srv/backups")


class Layout(Struct, frozen=True, kw_only=True):
    """The paths of a cluster; with ``is_system`` root runs it, and each program has its own user.

    ``config_dir`` has configurations and certificates, ``data_dir`` the replica's and agent's data,
    ``member_dir`` etcd's data, and ``run_dir`` files that are needed only while the cluster runs.
    """

    is_system: bool
    config_dir: Path
    data_dir: Path
    member_dir: Path
    log_dir: Path
    run_dir: Path

    @property
    def pki_dir(self) -> Path:
        return self.config_dir / "pki"

    @property
    def tls_dir(self) -> Path:
        return self.config_dir / "tls"

    @property
    def member_tls_dir(self) -> Path:
        return self.config_dir / "etcd"

    @property
    def replica_config(self) -> Path:
        return self.config_dir / "controlplane.toml"

    @property
    def agent_config(self) -> Path:
        return self.config_dir / "agent.toml"

    @property
    def agent_dir(self) -> Path:
        return self.data_dir / "agent"

    @property
    def record_file(self) -> Path:
        """Return the path of the cluster's ``cell.Record``."""
        return self.data_dir / "up.json"

    @property
    def vault_config(self) -> Path:
        return self.config_dir / "vault.toml"

    @property
    def vault_record(self) -> Path:
        """Return the path of ``local_vault.Progress``; 0.6 would drop it from ``record_file``."""
        return self.data_dir / "up-vault.json"

    @property
    def target_dir(self) -> Path:
        return (BACKUPS_DIR if self.is_system else self.data_dir / "backups") / "local"

    @property
    def passphrase_file(self) -> Path:
        return self.config_dir / "backup-passphrase"


SYSTEM = Layout(
    is_system=True,
    config_dir=Path("/etc/novacron"),
    data_dir=Path("/var/lib/novacron"),
    member_dir=Path("/var/lib/etcd/novacron"),
    log_dir=Path("/var/log/novacron"),
    run_dir=Path("/run/novacron"),
)


def layout_for(environ: Mapping[str, str]) -> Layout:
    """Return the system's paths for root, and paths in the home directory for other users."""
    if os.geteuid() == 0:
        return SYSTEM
    data = environ.get("XDG_DATA_HOME") or str(Path(environ.get("HOME", "/")) / ".local/share")
    root = Path(data) / "novacron"
    return Layout(
        is_system=False,
        config_dir=root / "config",
        data_dir=root,
        member_dir=root / "etcd",
        log_dir=root / "log",
        run_dir=root / "run",
    )


def is_installed() -> bool:
    """Return whether `novacron up --install` has set up the cluster as systemd services."""
    return unit_file(SERVICES[0]).exists()


def unit_file(service: str) -> Path:
    return UNIT_DIR / f"{service}.service"
