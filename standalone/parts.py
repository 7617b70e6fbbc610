"""Builds the command lines and environments of a cluster's programs."""

from __future__ import annotations

import shutil
from pathlib import Path

from shared.runtime import timeouts
from standalone.cell import KEYS, QUOTA_BYTES, Record
from standalone.layout import AGENT_USER, MEMBER_USER, REPLICA_USER, VAULT_USER, Layout
from standalone.ports import LOOPBACK
from standalone.programs import Program
from standalone.requirements import SYSTEM_PATH

# The port on which etcd members of a larger cluster reach each other.
PEERS_PORT = 2380
MEMBER, REPLICA, AGENT, VAULT = "etcd", "controlplane", "agent", "vault"
ENVIRONMENT = {
    "PATH": SYSTEM_PATH,
    "LANG": "C.UTF-8",
    "HOME": "/",
    "PYTHONFAULTHANDLER": "1",
    # As in the units, these save memory.
    "MALLOC_ARENA_MAX": "1",
    "PYTHONNODEBUGRANGES": "1",
    timeouts.VARIABLE: str(timeouts.TIMEOUT_FACTOR),
}


def member(layout: Layout, record: Record) -> Program:
    """Return the program for the etcd member."""
    return Program(
        name=MEMBER,
        command=("etcd",),
        environment={**ENVIRONMENT, **member_settings(layout, record)},
        user=MEMBER_USER if layout.is_system else "",
    )


def member_settings(layout: Layout, record: Record) -> dict[str, str]:
    """Return etcd's settings as environment variables. It listens only on the loopback.

    The advertised peer address is already the machine's own, for members that join later.
    """
    client, peer = (f"https://{LOOPBACK}:{record.ports.member + more}" for more in (0, 1))
    found_at = f"https://{record.address}:{PEERS_PORT}"
    tls = layout.member_tls_dir
    return {
        "ETCD_NAME": record.name,
        "ETCD_DATA_DIR": str(layout.member_dir),
        "ETCD_LISTEN_CLIENT_URLS": client,
        "ETCD_ADVERTISE_CLIENT_URLS": client,
        "ETCD_LISTEN_PEER_URLS": peer,
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": found_at,
        "ETCD_INITIAL_CLUSTER": f"{record.name}={found_at}",
        "ETCD_INITIAL_CLUSTER_TOKEN": "novacron",
        "ETCD_QUOTA_BACKEND_BYTES": str(QUOTA_BYTES),
        "ETCD_TRUSTED_CA_FILE": str(tls / "ca.crt"),
        "ETCD_CERT_FILE": str(tls / "etcd.crt"),
        "ETCD_KEY_FILE": str(tls / "etcd.key"),
        "ETCD_CLIENT_CERT_AUTH": "true",
        "ETCD_PEER_TRUSTED_CA_FILE": str(tls / "ca.crt"),
        "ETCD_PEER_CERT_FILE": str(tls / "etcd.crt"),
        "ETCD_PEER_KEY_FILE": str(tls / "etcd.key"),
        "ETCD_PEER_CLIENT_CERT_AUTH": "true",
        "ETCD_LOGGER": "zap",
    }


def replica(layout: Layout, python: Path) -> Program:
    return Program(
        name=REPLICA,
        command=(str(python), "-P", "-m", "controlplane", "--config", str(layout.replica_config)),
        environment={**ENVIRONMENT, **_credentials(layout)},
        user=REPLICA_USER if layout.is_system else "",
        capability="net_bind_service",  # ACME challenges arrive on port 80
    )


def agent(layout: Layout, python: Path) -> Program:
    return Program(
        name=AGENT,
        command=(str(python), "-P", "-m", "agent", "--config", str(layout.agent_config)),
        environment=ENVIRONMENT,
        user=AGENT_USER if layout.is_system else "",
    )


def vault(layout: Layout, python: Path) -> Program:
    return Program(
        name=VAULT,
        command=(str(python), "-P", "-m", "vault", "--config", str(layout.vault_config)),
        environment=ENVIRONMENT,
        user=VAULT_USER if layout.is_system else "",
    )


def _credentials(layout: Layout) -> dict[str, str]:
    """Copy the replica's keys as systemd would, and return the variables with their paths."""
    if not layout.is_system:
        return {}
    directory = layout.run_dir / "credentials"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700)
    for name, (file, _) in KEYS.items():
        copy = directory / name
        copy.touch(0o400)
        copy.write_bytes((layout.tls_dir / file).read_bytes())
        shutil.chown(copy, REPLICA_USER, REPLICA_USER)
    shutil.chown(directory, REPLICA_USER, REPLICA_USER)
    return {variable: str(directory / name) for name, (_, variable) in KEYS.items()}
