"""Defines the port through which a replica directs vaults."""

from __future__ import annotations

from typing import Protocol

from shared.errors import Unavailable
from shared.messages.vault import VaultAnswer, VaultRequest
from shared.records.backups import Vault
from shared.runtime.timeouts import TIMEOUT_FACTOR

# A vault answers at once: what takes long is work whose state is asked for again.
CALL_LIMIT_S = 10.0 * TIMEOUT_FACTOR


class VaultCalls(Protocol):
    """Raises Unavailable if the vault cannot be reached, and the error that it refuses with."""

    async def __call__(
        self, vault: Vault, request: VaultRequest, limit_s: float = CALL_LIMIT_S
    ) -> VaultAnswer: ...


async def no_vaults(
    vault: Vault, request: VaultRequest, limit_s: float = CALL_LIMIT_S
) -> VaultAnswer:
    """Refuse every call, for a replica that has no way to vaults. Raises Unavailable."""
    raise Unavailable(f"this replica cannot reach vault {vault.name!r}: it has no network")
