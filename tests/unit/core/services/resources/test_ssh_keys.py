"""Tests SSH keys: which texts are accepted, and how a VM that names one gets it."""

from __future__ import annotations

import base64

import pytest

from controlplane.services.resources.ssh_keys import parse_public_key
from shared.errors import ValidationFailed
from tests.worlds.api.ssh_keys import FINGERPRINT, PUBLIC_KEY
from tests.worlds.api.world import World, new_vm

TYPE, BLOB, COMMENT = PUBLIC_KEY.split()
# Made by ssh-keygen too, in the format of RFC 4716 (ssh-keygen -e).
RFC4716 = """---- BEGIN SSH2 PUBLIC KEY ----
Comment: "256-bit ED25519, \\
converted by ada"
AAAAC3NzaC1lZDI1NTE5AAAAILyiPIeDaj2i7aWXtWpb98kUXKKcdEUF8bkGyrje
uYv0
---- END SSH2 PUBLIC KEY ----
"""


def key_of(*parts: bytes) -> str:
    """Return the base64 of a key that is made of these strings."""
    return base64.b64encode(b"".join(len(p).to_bytes(4, "big") + p for p in parts)).decode()


def ecdsa(curve: bytes, point_bytes: int) -> str:
    return key_of(b"ecdsa-sha2-" + curve, curve, b"\x04" + b"p" * (point_bytes - 1))


CURVE = b"nistp256"
SECURITY_KEY = b"sk-ecdsa-sha2-nistp256@openssh.com"


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (PUBLIC_KEY, PUBLIC_KEY),
        (f"\ufeff{PUBLIC_KEY}\r\n", PUBLIC_KEY),
        (f"# mine\n\n{PUBLIC_KEY}\n", PUBLIC_KEY),
        (f'"{PUBLIC_KEY}"', PUBLIC_KEY),
        (f"{TYPE}\u00a0{BLOB}\u200b {COMMENT}", PUBLIC_KEY),
        (f"ssh\u2011ed25519 {BLOB} {COMMENT}", PUBLIC_KEY),
        (f"{TYPE} {BLOB[:40]}\n{BLOB[40:]} {COMMENT}", PUBLIC_KEY),
        (f"{TYPE}\n{BLOB}\n{COMMENT}", PUBLIC_KEY),
        (f"{TYPE} {BLOB} ada@PRIVATE-LAPTOP", f"{TYPE} {BLOB} ada@PRIVATE-LAPTOP"),
        (f"{TYPE} {BLOB} Jörg’s 李雷", f"{TYPE} {BLOB} Jörg’s 李雷"),
        (f'from="10.0.0.0/8",no-pty {PUBLIC_KEY}', f'from="10.0.0.0/8",no-pty {PUBLIC_KEY}'),
        (f"command=“ls -l” {PUBLIC_KEY}", f'command="ls -l" {PUBLIC_KEY}'),
        (RFC4716, f"{TYPE} {BLOB} 256-bit ED25519, converted by ada"),
    ],
)
def test_a_key_is_taken_as_people_have_it(text: str, line: str) -> None:
    assert parse_public_key(text) == (line, FINGERPRINT)


@pytest.mark.parametrize(
    ("kind", "blob"),
    [
        ("ssh-rsa", key_of(b"ssh-rsa", b"\x01\x00\x01", b"\x00" + b"\xff" * 256)),
        ("ecdsa-sha2-nistp256", ecdsa(b"nistp256", 65)),
        ("ecdsa-sha2-nistp384", ecdsa(b"nistp384", 97)),
        ("ecdsa-sha2-nistp521", ecdsa(b"nistp521", 133)),
        (
            "sk-ssh-ed25519@openssh.com",
            key_of(b"sk-ssh-ed25519@openssh.com", b"k" * 32, b"ssh:"),
        ),
        (
            SECURITY_KEY.decode(),
            key_of(SECURITY_KEY, CURVE, b"\x04" + b"p" * 64, b"ssh:"),
        ),
    ],
)
def test_every_type_is_read_to_its_end(kind: str, blob: str) -> None:
    assert parse_public_key(f"{kind} {blob}")[0] == f"{kind} {blob}"
    for cut in range(4, len(blob) - 3, 7):
        with pytest.raises(ValidationFailed):
            parse_public_key(f"{kind} {blob[:cut]} ada")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "must be one line"),
        ("ssh-ed25519", "must be one line"),
        ("ssh-dss AAAA", "is a DSA key"),
        ("ssh-ed25519 !!!", "not base64"),
        (f"{TYPE} {BLOB[:20]}…{BLOB[-9:]}", r"U\+2026"),
        (f"ssh-rsa {BLOB}", "but the line says"),
        (f"{TYPE} {BLOB[:-12]} ada", "is truncated"),
        (f"{TYPE} {key_of(b'ssh-ed25519', b'k' * 31)}", "is damaged"),
        (f"ssh-rsa {key_of(b'ssh-rsa', b'3', b'k' * 96)}", "an RSA key of 767 bits"),
        ("-----BEGIN OPENSSH PRIVATE KEY-----\nb3Blbn\n", "is a private key"),
        ("PuTTY-User-Key-File-3: ssh-ed25519\nEncryption: none\n", "is a private key"),
        (f"{PUBLIC_KEY}\n# other\n{PUBLIC_KEY}", r"contains 2 keys \(line 1, line 3\)"),
        (f"{PUBLIC_KEY}\nmore", "line 2 is not part of a key"),
        (RFC4716 * 2, "contains 2 keys"),
        (RFC4716[:150], "is truncated"),
        ("-----BEGIN PUBLIC KEY-----\nAAAA", "ssh-keygen -i -m PKCS8 -f FILE"),
        ("-----BEGIN RSA PUBLIC KEY-----\nAAAA", "ssh-keygen -i -m PEM -f FILE"),
        ("ssh-ed25519-cert-v01@openssh.com AAAA", "is a certificate"),
        (f"github.com {PUBLIC_KEY}", "'github.com' before the key is not a valid option"),
        ('x"' + '\\"' * 4000, "must be one line"),
    ],
)
def test_invalid_public_key_is_refused_with_the_reason(text: str, words: str) -> None:
    with pytest.raises(ValidationFailed, match=words):
        parse_public_key(text)


async def test_a_vm_names_keys_that_are_there() -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        body = new_vm(guest={"ssh_keys": ["ada"]})
        refused = await client.post("/api/v1/vms", json=body)
        assert [error["pointer"] for error in refused.json()["errors"]] == [
            "/spec/guest/ssh_keys/0"
        ]
        key = {"name": "ada", "public_key": PUBLIC_KEY}
        added = await client.post("/api/v1/ssh-keys", json=key)
        assert (added.status_code, added.json()["fingerprint"]) == (201, FINGERPRINT)
        assert (await client.post("/api/v1/ssh-keys", json=key)).json()["code"] == "name_taken"
        assert (await client.post("/api/v1/vms", json=body)).status_code == 202
        # Guests that have it keep it.
        assert (await client.delete("/api/v1/ssh-keys/ada")).status_code == 200
        assert (await client.get("/api/v1/ssh-keys")).json()["items"] == []
