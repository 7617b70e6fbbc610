"""Stores a secret in a guest's TPM and reads it, with raw TPM 2.0 commands from a busybox shell.

The secret is in an NV index of the owner, whose password is empty.
"""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Protocol

from shared.runtime.ids import domain_uuid
from tests.lab.layout import LabError

SECRET_BYTES = 24

_OWNER, _INDEX = "40000001", "01500001"
_PASSWORD_SESSION = "00000009400000090000000000"
_NV_DEFINE_SPACE, _NV_WRITE, _NV_READ = 0x12A, 0x137, 0x14E
# SHA-256; the owner may read and write; no policy.
_ATTRIBUTES = "000b000200020000"
_RC_NV_DEFINED, _RC_UNKNOWN_INDEX = 0x14C, 0x28B


class Shell(Protocol):
    def run(self, command: str) -> str: ...


def state_file(vm_id: str) -> Path:
    """Return where libvirt has a VM's TPM state on a node."""
    return Path("/var/lib/libvirt/swtpm", domain_uuid(vm_id), "tpm2/tpm2-00.permall")


def store_secret(guest: Shell) -> str:
    """Store a new random secret in place of the last one, and return it. Raises LabError."""
    secret = secrets.token_hex(SECRET_BYTES // 2)
    public = f"0000000e{_INDEX}{_ATTRIBUTES}{SECRET_BYTES:04x}"
    _execute(guest, _NV_DEFINE_SPACE, _OWNER, public, tolerated=_RC_NV_DEFINED)
    _execute(guest, _NV_WRITE, _OWNER + _INDEX, f"{SECRET_BYTES:04x}{secret.encode().hex()}0000")
    return secret


def read_secret(guest: Shell) -> str | None:
    """Return the secret, or None if the TPM works but has none. Raises LabError."""
    extent = f"{SECRET_BYTES:04x}0000"
    response = _execute(guest, _NV_READ, _OWNER + _INDEX, extent, tolerated=_RC_UNKNOWN_INDEX)
    return response[16 : 16 + SECRET_BYTES].decode() or None


def _execute(guest: Shell, code: int, handles: str, parameters: str, tolerated: int = 0) -> bytes:
    body = f"{code:08x}{handles}{_PASSWORD_SESSION}{parameters}"
    output = guest.run(
        f"echo 8002{len(body) // 2 + 6:08x}{body} | xxd -r -p >/command; "
        "(cat /command >&3; dd bs=4096 count=1 <&3 | xxd -p) 3<>/dev/tpm0"
    )
    response = bytes.fromhex(output)
    if len(response) < 10 or int.from_bytes(response[6:10]) not in (0, tolerated):
        raise LabError(f"TPM command {code:#x} failed: {output.strip() or 'no response'}")
    return response
