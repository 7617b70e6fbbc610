"""Simulates swtpm: a guest stores one secret in its TPM, whose state is a file of the node."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from agent.hypervisor.tpms import STATE_REJECTED
from agent.simulated.guest import SimulatedDomain
from shared.errors import HypervisorError
from shared.firmware.tpm_state import BLOCK_OFFSET, HEADER, MAGIC, SEEDS_MAGIC

# A state has a checksum, a platform seed, the number of boots and the secret.
_BEFORE_SEED = SEEDS_MAGIC + bytes(26) + b"\4"
_SEED = slice(HEADER.size + 4 + len(_BEFORE_SEED), HEADER.size + 8 + len(_BEFORE_SEED))
_BOOTS = slice(_SEED.stop, _SEED.stop + 4)


def make_state(secret: bytes = b"", boots: int = 0, seed: bytes = b"seed") -> bytes:
    body = _BEFORE_SEED + seed + boots.to_bytes(4) + secret
    rest = zlib.crc32(body).to_bytes(4) + body + MAGIC
    size = HEADER.size + len(rest)
    return HEADER.pack(0, size, size - BLOCK_OFFSET, MAGIC) + rest


def secret_of(content: bytes) -> bytes:
    """Return the secret in a state; empty for a new TPM."""
    return content[_BOOTS.stop : -len(MAGIC)]


def is_loadable(content: bytes) -> bool:
    return content == make_state(secret_of(content), _boots_of(content), content[_SEED])


def _boots_of(content: bytes) -> int:
    return int.from_bytes(content[_BOOTS])


class NodeTpms:
    """``files`` are the state files by the UUID of their domain; ``name`` is a domain's name."""

    def __init__(self, domains: Mapping[str, SimulatedDomain]) -> None:
        self._domains = domains
        self.files: dict[str, bytes] = {}
        # The state in the memory of each swtpm process.
        self._loaded: dict[str, bytes] = {}

    def boot(self, uuid: str) -> None:
        """Load a state, or create one; a boot alone changes it. Raises HypervisorError."""
        new_seed = zlib.crc32(uuid.encode() + self._loaded.get(uuid, b"")).to_bytes(4)
        content = self.files.get(uuid, make_state(seed=new_seed))
        secret, boots = secret_of(content), _boots_of(content)
        if not is_loadable(content):
            raise HypervisorError(f"tpm-emulator: TPM result for {STATE_REJECTED}")
        self._write(uuid, make_state(secret, boots + 1, content[_SEED]))

    def store_secret(self, name: str, secret: bytes) -> None:
        uuid = self._domains[name].uuid
        loaded = self._loaded[uuid]
        self._write(uuid, make_state(secret, _boots_of(loaded), loaded[_SEED]))

    def read_secret(self, name: str) -> bytes | None:
        """Return what a guest reads from its TPM; None if that does not answer."""
        uuid = self._domains[name].uuid
        return secret_of(self._loaded[uuid]) if self._runs(uuid) and uuid in self._loaded else None

    def kill(self, name: str) -> None:
        """End a guest's swtpm; the guest keeps running."""
        self._loaded.pop(self._domains[name].uuid, None)

    def is_dead(self, uuid: str) -> bool:
        return self._runs(uuid) and uuid not in self._loaded

    def save(self, uuid: str) -> bytes | None:
        """Return the state that goes into a memory file."""
        return self._loaded.get(uuid) if self._runs(uuid) else None

    def load(self, uuid: str, content: bytes) -> None:
        self._write(uuid, content)

    def send(self, uuid: str, destination: NodeTpms) -> None:
        if uuid in self._loaded:
            destination._write(uuid, self._loaded[uuid])

    def replace(self, uuid: str, content: bytes | None) -> None:
        if any(domain.uuid == uuid and domain.is_active() for domain in self._domains.values()):
            raise HypervisorError("the TPM state of a running guest cannot be changed")
        self._loaded.pop(uuid, None)
        self.files.pop(uuid, None)
        if content is not None:
            self.files[uuid] = content

    def _runs(self, uuid: str) -> bool:
        return any(
            domain.uuid == uuid and domain.is_active() and domain.spec and domain.spec.hardware.tpm
            for domain in self._domains.values()
        )

    def _write(self, uuid: str, content: bytes) -> None:
        self.files[uuid] = self._loaded[uuid] = content


class SimulatedTpms:
    """Implements ``agent.hypervisor.tpms.GuestTpms``."""

    def __init__(
        self, tpms: NodeTpms, call: Callable[[str, str, Callable[[], Any]], Awaitable[Any]]
    ) -> None:
        self._tpms = tpms
        self._call = call

    async def read(self, uuid: str, *, cached: bool = False) -> bytes | None:
        content: bytes | None = await self._call(
            "read_tpm", uuid, lambda: self._tpms.files.get(uuid)
        )
        return content

    async def put(self, uuid: str, content: bytes) -> None:
        await self._call("put_tpm", uuid, lambda: self._tpms.replace(uuid, content))

    async def delete(self, uuid: str) -> None:
        await self._call("delete_tpm", uuid, lambda: self._tpms.replace(uuid, None))

    async def is_dead(self, uuid: str) -> bool:
        return bool(await self._call("is_tpm_dead", uuid, lambda: self._tpms.is_dead(uuid)))
