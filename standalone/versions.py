"""Checks whether an installed cluster can change its version, and backs it up beforehand."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from controlplane.cli.core.backup_file import write_backup
from controlplane.cli.core.client import BASE, Client, path_of
from controlplane.cli.core.errors import CliError
from sdk.views.cluster import ClusterView
from shared.version import VERSION, release_of
from standalone import systemd_units as units
from standalone.layout import SYSTEM
from standalone.parts import ENVIRONMENT

FINALIZE = "novacron cluster finalize-upgrade"


def version_of(environment: Path) -> str:
    return environment.parent.name


def has_vault(environment: Path) -> bool:
    """Return whether `novacron up` of that version runs a vault."""
    return release_of(version_of(environment)) >= (0, 7)


def read_cluster(client: Client) -> ClusterView | None:
    """Start the control plane if necessary, and return its status; None if it does not work."""
    with contextlib.suppress(CliError):
        units.systemctl("start", units.MEMBER, units.REPLICA)
        return client.get_as(ClusterView, path_of("cluster"))
    return None


def back_up(client: Client, cluster: ClusterView | None) -> Path:
    """Back up the control plane before an upgrade, and return where. Raises CliError, OSError."""
    directory = SYSTEM.data_dir / "upgrades"
    directory.mkdir(mode=0o700, exist_ok=True)
    if cluster is not None:
        file = directory / f"before-{VERSION}.novacron"
        with client.download(f"{BASE}/cluster/backup") as pieces:
            write_backup(file, pieces, force=True)
        return file
    # The new version may be the repair for a replica that does not start.
    copy = directory / f"before-{VERSION}.etcd"
    shutil.rmtree(copy, ignore_errors=True)
    units.systemctl("stop", units.MEMBER)
    try:
        shutil.copytree(SYSTEM.member_dir, copy)
    finally:
        units.systemctl("start", "--no-block", units.MEMBER)
    os.sync()
    return copy


def check_upgrade(cluster: ClusterView | None) -> None:
    """Raise CliError if the upgrade to the running release is not finalized."""
    if cluster and cluster.upgrade_pending and release_of(cluster.version) < release_of(VERSION):
        raise CliError(f"the earlier upgrade to {cluster.version} is not finalized", FINALIZE)


def can_lead(environment: Path, cluster: ClusterView) -> bool:
    """Return whether a version knows the cluster's schema level. Raises CliError."""
    program = "from shared.model import SCHEMA_LEVEL; print(SCHEMA_LEVEL)"
    return cluster.schema_level <= int(_run(environment, "python", "-c", program))


def check_rollback(previous: Path, cluster: ClusterView | None, others: list[str]) -> None:
    """Raise CliError with all reasons why a version cannot run the cluster, and ``others``."""
    version = version_of(previous)
    units.package_of(previous)
    if cluster is not None and not can_lead(previous, cluster):
        raise CliError(
            f"the upgrade to {cluster.version} was finalized, so {version} cannot read the "
            "cluster's records any more; nothing was changed"
        )
    configs = {"controlplane": SYSTEM.replica_config, "agent": SYSTEM.agent_config}
    reasons = list(others)
    if SYSTEM.vault_record.exists() and SYSTEM.vault_config.exists() and has_vault(previous):
        configs["vault"] = SYSTEM.vault_config
    for part, file in configs.items():
        try:
            _run(previous, f"novacron-{part}", "config", "check", str(file))
        except CliError as error:
            reasons.append(str(error))
    if reasons:
        heading = f"cannot roll back to {version}; nothing was changed"
        raise CliError("\n  ".join((heading, *reasons)))


def _run(environment: Path, program: str, *words: str) -> str:
    path = environment / "bin" / program
    try:
        done = subprocess.run(
            (path, *words), env=ENVIRONMENT, cwd="/", capture_output=True, text=True, check=False
        )
    except OSError as error:
        raise CliError(f"cannot run {path}: {error.strerror}") from error
    if done.returncode != 0:
        raise CliError(f"{path}: {done.stderr.strip()}")
    return done.stdout
