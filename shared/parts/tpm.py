"""Defines a TPM's state as it travels and as it is stored; see decision 62.

The state is swtpm's file, and contains the guest's keys. No ``repr`` here shows it.
"""

from __future__ import annotations

import hashlib

from msgspec import Struct

from shared.text.units import KIB

# A state takes 1 to 10 kB, and less than 180 kB when the TPM's memory is full.
TPM_BYTES_MAX = 192 * KIB


def tpm_digest(state: bytes) -> str:
    """Return the digest of a state; empty for none. Its random seeds cannot be guessed from it."""
    return hashlib.sha256(state).hexdigest()[:32] if state else ""


class FirmwareState(Struct, frozen=True, kw_only=True, gc=False):
    """The TPM's state and the packed UEFI variables of one moment; empty where there is none."""

    tpm: bytes = b""
    uefi_variables: bytes = b""

    def __repr__(self) -> str:
        return "FirmwareState(…)"


class EncryptedTpm(Struct, frozen=True, kw_only=True, gc=False):
    """A state that is encrypted with the key ``key_id``, and bound to its ``digest``."""

    digest: str
    key_id: str
    secret: bytes


class EncryptedFirmware(Struct, frozen=True, kw_only=True, gc=False):
    """A ``FirmwareState`` as commands and records have it."""

    tpm: EncryptedTpm | None = None
    uefi_variables: bytes = b""


class DesiredTpm(Struct, frozen=True, kw_only=True, gc=False):
    """The recorded state. A node's file counts if a guest of ``generation`` or later wrote it.

    ``state`` comes only with a start permit, a release, or after a stopped VM has changed node.
    Only ``is_new`` allows an empty TPM.
    ``retained`` are the digests of the earlier states that the control plane keeps.
    """

    number: int = 0
    generation: int = 0
    digest: str = ""
    is_new: bool = False
    state: bytes = b""
    retained: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"DesiredTpm(number={self.number}, generation={self.generation}, …)"


class TpmReport(Struct, frozen=True, kw_only=True, gc=False):
    """A node's file, which a guest of ``generation`` wrote; without a valid one, no ``digest``.

    ``state`` is to replace the recorded one of ``number``; empty if the digests are equal.
    ``final``: the file was read, or found missing or damaged, after the guest had ended.
    ``superseded``: the VM has gone on without this state, which the leader never confirmed.
    ``fault`` says why the file cannot be saved. ``emulator_dead``: the guest runs without swtpm.
    ``rejected`` is the digest of a state that swtpm could not load.
    """

    generation: int = 0
    number: int = 0
    digest: str = ""
    state: bytes = b""
    final: bool = False
    superseded: bool = False
    fault: str = ""
    emulator_dead: bool = False
    rejected: str = ""

    def __repr__(self) -> str:
        return f"TpmReport(number={self.number}, generation={self.generation}, …)"
