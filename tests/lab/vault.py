"""The vault of a lab: a process with an address of its own, which joins the cell with a token.

Targets can be in two directories: one with the machine's free space, and a small one, which a test
can fill. The small one is emptied when the vault starts.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

from shared.messages.vault import VAULT_PORT
from tests.lab import network, runtime
from tests.lab.commands import COMMAND_LIMIT_S
from tests.lab.configs import allow_clouds
from tests.lab.layout import STATE_DIR, VAULT_ADDRESS, VAULT_UID, LabError
from tests.lab.link import SupervisorLink
from tests.lab.novacron import Novacron
from tests.lab.own_etc import mount_etc, write_etc
from tests.lab.state import LabState
from tests.lab.supervisor import Program

SMALL_MIB = 64
CONFIG = """\
name = "{name}"
address = "{address}"
listen = "{address}:{port}"
state_dir = "{state}"
"""


class LabVault(Struct, frozen=True, kw_only=True):
    name: str = "v1"
    address: str = VAULT_ADDRESS
    # Further lines of its configuration.
    settings: str = ""

    @property
    def directory(self) -> Path:
        return STATE_DIR / "vaults" / self.name

    @property
    def targets(self) -> Path:
        return self.directory / "targets"

    @property
    def small(self) -> Path:
        return self.directory / "small"

    @property
    def config_file(self) -> Path:
        return self.directory / "vault.toml"

    def start(self, found: LabState, link: SupervisorLink, cloud_hosts: Sequence[str] = ()) -> None:
        """Let the vault join the lab's cell, and start it. Raises LabError."""
        self._prepare()
        allow_clouds(self.config_file, cloud_hosts)
        network.add_address(self.address)
        token = Novacron(found)("backup", "vault", "join-token", self.name, "-o", "name")
        endpoints = [word for url in found.api for word in ("--endpoint", url)]
        joined = subprocess.run(
            self.command("join", "--token-file", "-", *endpoints),
            env=runtime.environment(self.directory),
            input=token,
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )
        if joined.returncode:
            raise LabError(f"the vault does not join: {joined.stderr.strip()}")
        link.start(
            Program(
                name=self.name,
                arguments=self.command(),
                environment=runtime.environment(self.directory),
            )
        )

    def command(self, *words: str) -> tuple[str, ...]:
        """Return `novacron-vault` with some words, as the vault's user runs it."""
        mounts = (
            f"mount -t tmpfs -o size={SMALL_MIB}m,mode=0700,uid={VAULT_UID} tmpfs {self.small}",
            mount_etc(self.directory),
        )
        program = (runtime.python(), "-m", "vault", "--config", str(self.config_file), *words)
        return runtime.confined(self.name, VAULT_UID, program, more=mounts)

    def _prepare(self) -> None:
        state = self.directory / "state"
        for place in (self.directory, state, self.targets, self.small):
            place.mkdir(parents=True)
            os.chown(place, VAULT_UID, VAULT_UID)
        # borg looks its user's name up.
        write_etc(self.directory, "novacron-vault", VAULT_UID, self.directory)
        self.config_file.write_text(
            CONFIG.format(name=self.name, address=self.address, port=VAULT_PORT, state=state)
            + self.settings
        )
