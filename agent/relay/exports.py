"""Opens relays through which this node's QEMU reads disks from a vault.

Each is a process of its own (``agent.relay.serve_export``), so it outlives this agent, and a guest
that still reads from the vault does not notice a restart.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from agent.relay.files import (
    NOBODY,
    export_file,
    fault_file,
    holder,
    lives,
    place_file,
    sweep,
)
from agent.relay.orders import ExportOrder, VaultAddress, encode
from agent.relay.settings import RelaySettings, checked
from agent.relay.spawn import RelaySpawner, kill
from shared.errors import Unavailable
from shared.messages.vault import VaultPlace
from shared.runtime.tracing import log_fields

EXPORT_MODULE = "agent.relay.serve_export"


class ExportRelays:
    """Implements ``agent.relay.port.VaultExports``."""

    def __init__(self, settings: RelaySettings, spawner: RelaySpawner) -> None:
        self._settings = settings
        self._spawner = spawner
        self._known: dict[str, VaultAddress] = {}

    def is_open(self, name: str) -> bool:
        return lives(holder(export_file(self._settings.directory, checked(name))) or NOBODY)

    async def open(self, name: str, vault: VaultPlace, token: str, *, waits: bool = False) -> str:
        settings, directory = self._settings, self._settings.directory
        peer = settings.vault_identity(vault.name)
        self._write_place(name, VaultAddress(vault.address, peer, token))
        path = settings.qemu_dir / f"{name}.sock"
        if self.is_open(name):
            return str(path)
        if not settings.qemu_dir.is_dir():
            raise Unavailable(
                f"{settings.qemu_dir} is missing, where QEMU reads disks from vaults: run "
                "systemd-tmpfiles --create on this node"
            )
        sweep(directory)
        for left in (export_file(directory, name), fault_file(directory, name)):
            left.unlink(missing_ok=True)
        order = ExportOrder(
            name=name,
            directory=str(directory),
            socket=str(path),
            tls=settings.tls,
            idle_limit_s=settings.export_idle_limit_s,
            patience_s=settings.export_patience_s if waits else 0.0,
            linger_limit_s=settings.linger_limit_s,
            log_fields=log_fields(),
            in_journal=self._spawner.in_journal,
        )
        await self._spawner.start(EXPORT_MODULE, name, encode(order))
        return str(path)

    async def close(self, name: str) -> None:
        directory = self._settings.directory
        mark = export_file(directory, checked(name))
        await kill(holder(mark) or NOBODY)
        self._known.pop(name, None)
        (self._settings.qemu_dir / f"{name}.sock").unlink(missing_ok=True)
        for left in (mark, place_file(directory, name), fault_file(directory, name)):
            left.unlink(missing_ok=True)

    def fault(self, name: str) -> str:
        try:
            return fault_file(self._settings.directory, checked(name)).read_text(encoding="utf-8")
        except FileNotFoundError:
            return ""

    def _write_place(self, name: str, vault: VaultAddress) -> None:
        """Give the relay its vault and token, from its next connection on."""
        path = place_file(self._settings.directory, checked(name))
        if self._known.get(name) == vault and path.exists():
            return
        draft = path.with_suffix(".place-draft")
        draft.unlink(missing_ok=True)
        # No other user may read the token, at no moment.
        with open(draft, "w", opener=_for_owner, encoding="utf-8") as file:
            json.dump(vault, file)
        draft.replace(path)
        self._known[name] = vault


def _for_owner(path: str | Path, flags: int) -> int:
    return os.open(path, flags, 0o600)
