"""Checks what keeps this vault from working, and says what to do: `novacron-vault doctor`.

It changes nothing. Run it as the vault's user, whose rights it tries.
"""

from __future__ import annotations

import argparse
import shutil
import stat
import sys
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509

from shared.derived.findings import Finding, Verdict, failed, lines, warning, well, worst
from shared.errors import NovacronError
from shared.runtime.clock import SystemClock
from shared.runtime.timeouts import TIMEOUT_FACTOR
from vault.config import VaultConfig, tls_files
from vault.engine.ssh_keys import authorized_line
from vault.engines import KEY_NAME, PYTHON, Engines
from vault.faults import EngineFault
from vault.locations import SSH
from vault.target_files import TargetFiles

# Time enough for a person to make a token.
WARN_BEFORE = timedelta(days=60)
# A host behind ssh, or a busy disk, answers within seconds.
CHECK_LIMIT_S = 30.0 * TIMEOUT_FACTOR
JOIN = (
    "create a join token (novacron backup vault join-token NAME) and run novacron-vault join "
    "--token-file FILE --endpoint https://REPLICA:8443"
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add no arguments: the command has none."""


def diagnose(config: VaultConfig, _: argparse.Namespace) -> None:
    """Print the findings; exit with status 1 if a check has failed."""
    findings = list(examine(config, SystemClock().now()))
    sys.stdout.write("\n".join(lines(findings)) + "\n")
    if worst(findings) is Verdict.FAILED:
        sys.exit(1)


def examine(config: VaultConfig, now: datetime) -> Iterator[Finding]:
    files = tls_files(config)
    yield certificate(files.certificate, now)
    if files.key.exists():
        yield key(files.key)
    # Readers leave nothing behind, so they can share the vault's directory while it runs.
    engines = Engines(config.state_dir / "borg", "novacron-doctor", config.state_dir / ".ssh")
    yield borg(engines)
    targets = TargetFiles(config.state_dir / "targets").all()
    for known in targets:
        try:
            engines.ask({"do": "check", **known.access}, CHECK_LIMIT_S)
        except (EngineFault, NovacronError) as error:
            yield failed(f"target {known.url}", str(error), "see docs/backup.md")
        else:
            yield well(f"target {known.url}", "it is accessible with its passphrase")
    if any(known.copy is not None for known in targets):
        yield rclone()
    for known in targets:
        if known.url.startswith(SSH):
            yield ssh_key(config.state_dir / ".ssh", known.url)


def certificate(path: Path, now: datetime) -> Finding:
    """Check that the vault has a certificate, and for how long."""
    try:
        found = x509.load_pem_x509_certificate(path.read_bytes())
    except (OSError, ValueError) as error:
        return failed("certificate", f"{path} cannot be read: {error}", JOIN)
    ends = f"{found.not_valid_after_utc:%Y-%m-%d %H:%M} UTC"
    if now < found.not_valid_before_utc:
        detail = f"by this machine's clock ({now:%Y-%m-%d %H:%M} UTC) it is not valid yet"
        return failed("certificate", detail, "set the clock (timedatectl set-ntp true)")
    if now >= found.not_valid_after_utc:
        return failed("certificate", f"it expired at {ends}", JOIN)
    if now >= found.not_valid_after_utc - WARN_BEFORE:
        return warning("certificate", f"it expires at {ends}", JOIN)
    return well("certificate", f"valid until {ends}")


def key(path: Path) -> Finding:
    mode = stat.S_IMODE(path.stat().st_mode)
    if mode & (stat.S_IRWXO | stat.S_IWGRP):
        return failed("key", f"{path} has mode {mode:04o}", f"chmod 0600 {path}")
    return well("key", f"{path} has mode {mode:04o}")


def borg(engines: Engines) -> Finding:
    """Check that Debian's Python finds borg."""
    try:
        found = engines.ask({"do": "version", "url": "", "passphrase": ""}, CHECK_LIMIT_S)
    except (EngineFault, NovacronError) as error:
        return failed("borg", str(error), "apt install borgbackup")
    return well("borg", f"version {found['version']} runs under {PYTHON}")


def rclone() -> Finding:
    if (path := shutil.which("rclone")) is None:
        detail = "it is not installed, so no backup is copied to a bucket"
        return failed("rclone", detail, "apt install rclone")
    return well("rclone", f"{path} copies backups to buckets")


def ssh_key(directory: Path, url: str) -> Finding:
    """Show what the host of a target has to accept. The first such target has made the key."""
    key = (directory / f"{KEY_NAME}.pub").read_text(encoding="utf-8", errors="replace")
    return well("ssh key", f"for {url}, .ssh/authorized_keys needs {authorized_line(url, key)}")
