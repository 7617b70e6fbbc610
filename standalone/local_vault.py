"""Adds a vault and a backup target to a cluster on one machine.

Both are created once: what an administrator removes stays removed. Each step can be repeated after
an interruption. A vault that was set up by other means is never touched.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
from msgspec import Struct

from controlplane.cli.core.client import Client, decode, path_of
from controlplane.cli.core.errors import CliError
from sdk.views.backup import BackupTargetView, VaultView
from sdk.views.operation import OperationView
from shared.derived.findings import Finding, failed, lines
from shared.errors import NovacronError
from shared.messages.vault import VAULT_PORT
from shared.runtime import durable_files
from shared.runtime.config import load_config
from shared.text.addresses import host_and_port
from standalone import parts, qemu_access, requirements
from standalone.cell import Record, expires_soon
from standalone.joining import join
from standalone.layout import VAULT_USER, Layout
from standalone.ports import LOOPBACK
from vault.config import VaultConfig, advertised, tls_files
from vault.engines import PYTHON
from vault.target_files import SECRET_MODE, TargetFiles

TARGET = "local"
# Adopting a target opens the repository of each VM.
ADOPT_TIMEOUT_S = 900.0


class Progress(Struct, frozen=True, kw_only=True):
    """What has been created so far. Its file also marks the vault as that of `novacron up`."""

    has_joined: bool = False
    has_target: bool = False


class LocalVault:
    """Sets up this machine's vault through the API of its running cluster."""

    def __init__(
        self, layout: Layout, record: Record, client: Client, tell: Callable[[str], None]
    ) -> None:
        self._layout = layout
        self._record = record
        self._client = client
        self._tell = tell

    @property
    def port(self) -> int:
        return host_and_port(self._config().listen)[1]

    def prepare(self, python: Path, *, is_requested: bool, is_running: bool = False) -> bool:
        """Configure and join the vault; return whether to run it. Raises NovacronError, OSError."""
        layout = self._layout
        if layout.vault_config.exists() and not layout.vault_record.exists():
            return False
        config = self._config()
        listed = self._client.collect(path_of("vaults")).items
        vaults = {vault.name: vault.address for vault in (decode(raw, VaultView) for raw in listed)}
        is_member = vaults.get(config.name) == advertised(config)
        if not is_member and not self._is_wanted(vaults, is_requested=is_requested):
            return False
        ports = {} if is_running else {"vault": self.port}
        if problems := [*_borg(), *requirements.ports(ports)]:
            self.report_absence("; ".join(f"{item.detail}: {item.remedy}" for item in problems))
            return False
        has_target = self._progress().has_target and not is_requested
        self._save(Progress(has_joined=is_member, has_target=has_target))
        self._write_files(config)
        certificate = tls_files(config).certificate
        if not is_member or not certificate.exists() or expires_soon(certificate):
            join(parts.vault(layout, python), self._record, self._client, {"vault": config.name})
        self._save(Progress(has_joined=True, has_target=has_target))
        if layout.is_system:
            qemu_access.allow_in_apparmor()
        elif missing := list(qemu_access.missing_rights()):
            self._tell("\n".join(lines(missing)))
        return True

    def report_absence(self, cause: object) -> None:
        self._tell(
            f"starting without a vault, so VMs cannot be backed up or imported: {cause}\n"
            "Repeat this command once that is fixed."
        )

    def ensure_target(self) -> None:
        """Give the running vault its first target, and save the passphrase for the user."""
        if self._progress().has_target:
            return
        try:
            target = next(self._targets(), None) or self._create_target()
            # Not from the API's answer, which is given only once and can be lost.
            known = TargetFiles(self._config().state_dir / "targets").get(target.id)
            self._save_passphrase(known.passphrase, target.id)
            self._save(Progress(has_joined=True, has_target=True))
        except (NovacronError, OSError) as error:
            cause = "\n".join(error.lines()) if isinstance(error, CliError) else error
            self._tell(f"the backup target {self._layout.target_dir} was not created: {cause}")

    def _is_wanted(self, vaults: dict[str, str], *, is_requested: bool) -> bool:
        """Return whether to add the vault to a cluster that has only these others."""
        if is_requested and (address := vaults.get(self._config().name)):
            self._tell(f"no vault is added: the vault at {address} has this machine's name")
            return False
        if is_requested or vaults:
            return is_requested
        if was_removed := self._progress().has_joined:
            self._tell("this machine's vault was removed; the option --vault adds it again")
        return not was_removed

    def _targets(self) -> Iterator[BackupTargetView]:
        place = (self._config().name, str(self._layout.target_dir))
        for raw in self._client.collect(path_of("backup-targets")).items:
            target = decode(raw, BackupTargetView)
            if (target.vault_name, target.url) == place:
                yield target

    def _create_target(self) -> BackupTargetView:
        """Create the target, or adopt the one that this machine had before."""
        directory, passphrase = self._layout.target_dir, self._layout.passphrase_file
        body = {"name": TARGET, "vault": self._config().name, "url": str(directory)}
        self._make_directory(directory)
        if not (passphrase.exists() and any(directory.iterdir())):
            return self._client.post(path_of("backup-targets"), body).decode(BackupTargetView)
        body["passphrase"] = passphrase.read_text(encoding="utf-8").strip()
        path = path_of("backup-targets", "actions", "adopt")
        answer = self._client.post(path, body, extra_timeout_s=ADOPT_TIMEOUT_S)
        return answer.decode(BackupTargetView)

    def _save_passphrase(self, passphrase: str, target_id: str) -> None:
        file, content = self._layout.passphrase_file, f"{passphrase}\n".encode()
        if file.exists() and file.read_bytes() != content:
            # It may be the only key to backups on a disk that is not mounted.
            file.rename(f"{file}.before-{target_id}")
        durable_files.replace(file, content, SECRET_MODE)

    def _config(self) -> VaultConfig:
        if self._layout.vault_config.exists():
            return load_config(self._layout.vault_config, VaultConfig, {})
        return VaultConfig(
            name=self._record.name,
            address=LOOPBACK,
            listen=f"{LOOPBACK}:{VAULT_PORT}",
            state_dir=self._layout.data_dir / "vault",
        )

    def _write_files(self, config: VaultConfig) -> None:
        file = self._layout.vault_config
        self._make_directory(config.state_dir)
        if not file.exists():
            keys = ("name", "address", "listen", "state_dir")
            settings = {key: str(getattr(config, key)) for key in keys}
            durable_files.replace(file, msgspec.toml.encode(settings), 0o640)
        if self._layout.is_system:
            shutil.chown(file, group=VAULT_USER)
        # systemd makes a directory writable for the vault only if it exists at the start.
        self._make_directory(self._layout.target_dir.parent)

    def _make_directory(self, directory: Path) -> None:
        """Create a directory for the vault. One that has content keeps its owner."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self._layout.is_system and all(
            entry.name == "lost+found" for entry in directory.iterdir()
        ):
            shutil.chown(directory, VAULT_USER, VAULT_USER)

    def _progress(self) -> Progress:
        file = self._layout.vault_record
        try:
            return msgspec.json.decode(file.read_bytes(), type=Progress)
        except FileNotFoundError:
            return Progress()
        except (msgspec.DecodeError, UnicodeError) as error:
            raise CliError(f"{file} is damaged ({error}): replace its content with {{}}") from error

    def _save(self, progress: Progress) -> None:
        durable_files.replace(self._layout.vault_record, msgspec.json.encode(progress), 0o644)


def vault_users(client: Client) -> list[str]:
    """Name the operations whose guest would pause without the vault, or say that is unknown."""
    query = tuple(("state", state) for state in ("pending", "running", "cancelling"))
    try:
        listed = client.collect(path_of("operations"), query).items
    except CliError as error:
        return [f"cannot check whether a guest runs from the vault: {error}"]
    return [
        f"{operation.kind} of {operation.target_name} needs the vault: "
        f"novacron op wait {operation.id}"
        for operation in (decode(raw, OperationView) for raw in listed)
        if operation.kind in ("vm.restore", "volume.restore", "vm.import")
    ]


def _borg() -> Iterator[Finding]:
    """Report that borg's library is missing; a standalone `borg` program is not enough."""
    command = (PYTHON, "-I", "-c", "import borg")
    if subprocess.run(command, capture_output=True, check=False).returncode != 0:
        yield failed("borg", "borg is not installed", "sudo apt install borgbackup")
