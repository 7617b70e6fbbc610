"""Calls vaults over mTLS: a connection, a request and its answer for each call.

A vault is recognised by its certificate, whatever its address: the cluster's CA or the CA for
enrolled machines has signed it for a vault of this name.
"""

from __future__ import annotations

import asyncio
import struct
from typing import Any, cast

from controlplane.ports.vaults import CALL_LIMIT_S
from shared.derived.problems import error_of
from shared.errors import PayloadTooLarge, RecordUnreadable, Unavailable
from shared.messages.vault import CALL_BYTES_MAX, CALL_MAGIC, Refused, VaultAnswer, VaultRequest
from shared.records.backups import Vault
from shared.relay.credentials import TlsFiles
from shared.relay.link import client_context, identity
from shared.runtime.codec import pack, unpack
from shared.text.addresses import host_and_port
from shared.transport.tls import Identity, ProcessRole, clock_remedy

_LENGTH = struct.Struct("!I")


class TlsVaults:
    """Implements ``VaultCalls``. ``agents_ca`` signs machines that join; empty if none can."""

    def __init__(self, cell: str, files: TlsFiles, agents_ca: bytes) -> None:
        self._cell = cell
        self._context = client_context(files)
        if agents_ca:
            self._context.load_verify_locations(cadata=agents_ca.decode("ascii"))

    async def __call__(
        self, vault: Vault, request: VaultRequest, limit_s: float = CALL_LIMIT_S
    ) -> VaultAnswer:
        data = pack(request)
        if len(data) > CALL_BYTES_MAX:
            raise PayloadTooLarge(
                f"the request to vault {vault.name!r} has {len(data)} bytes; the limit is "
                f"{CALL_BYTES_MAX}"
            )
        place = f"vault {vault.name!r} at {vault.address}"
        try:
            async with asyncio.timeout(limit_s):
                received = await self._exchange(vault, data)
        except TimeoutError as error:
            raise Unavailable(f"{place} did not respond within {limit_s:g} s") from error
        except (OSError, EOFError, ValueError) as error:
            remedy = clock_remedy(getattr(error, "verify_code", 0))
            why = remedy or f"{error}: check that novacron-vault runs there"
            raise Unavailable(f"{place} cannot be reached: {why}") from error
        try:
            answer: VaultAnswer = unpack(received, cast(Any, VaultAnswer))
        except RecordUnreadable as error:
            raise Unavailable(
                f"{place} sent a response that this replica cannot parse: upgrade both to the same "
                f"release ({error})"
            ) from error
        if isinstance(answer, Refused):
            raise error_of(answer.problem)
        return answer

    async def _exchange(self, vault: Vault, request: bytes) -> bytes:
        """Send a request and return the answer. Raises OSError, EOFError, ValueError."""
        address, port = host_and_port(vault.address)
        reader, writer = await asyncio.open_connection(address, port, ssl=self._context)
        try:
            expected = str(Identity(self._cell, ProcessRole.VAULT, vault.name))
            found = identity(writer.get_extra_info("ssl_object"))
            if found != expected:
                raise PermissionError(f"its certificate is for {found}, not for {expected}")
            writer.write(CALL_MAGIC + _LENGTH.pack(len(request)) + request)
            await writer.drain()
            (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
            if length > CALL_BYTES_MAX:
                raise ValueError(f"its response has {length} bytes; the limit is {CALL_BYTES_MAX}")
            return await reader.readexactly(length)
        finally:
            writer.transport.abort()
