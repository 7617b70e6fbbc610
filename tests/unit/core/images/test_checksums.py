"""Tests reading checksum files in the formats that publishers use."""

from __future__ import annotations

import pytest

from controlplane.images.checksums import find_checksum
from shared.errors import SourceFailed

URL = "https://images.invalid/amd64/disk.qcow2"
SHA256, SHA512, OTHER = "ab" * 32, "cd" * 64, "ef" * 32
SIGNED = f"""-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

SHA256 (disk.qcow2) = {SHA256}
-----BEGIN PGP SIGNATURE-----

{"iQ" * 32}
-----END PGP SIGNATURE-----
"""
FILES = {
    "debian": (f"{OTHER * 2}  disk.json\n{SHA512}  disk.qcow2\n", SHA512),
    "ubuntu": (f"{OTHER} *disk.qcow2.gz\n{OTHER} *my-disk.qcow2\n{SHA256} *disk.qcow2", SHA256),
    "rocky": (f"# disk.qcow2: 512 bytes\nSHA256 (disk.qcow2) = {SHA256}\n", SHA256),
    "unmarked comment": (f"disk.qcow2: 512 bytes\nSHA256 (disk.qcow2) = {SHA256}\n", SHA256),
    "signed": (SIGNED, SHA256),
    "openssl": (f"SHA2-512(disk.qcow2)= {SHA512}", SHA512),
    "bare": (f"{SHA256.upper()}\r\n", SHA256),
    "build path": (f"{SHA256}  /srv/build/disk.qcow2", SHA256),
    "folders": (f"{OTHER}  ./arm64/disk.qcow2\n{SHA256}  ./amd64/disk.qcow2", SHA256),
    "both": (f"{SHA256}  disk.qcow2\n{SHA512}  disk.qcow2", SHA512),
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", FILES)
def test_checksum_is_found(name: str, encoding: str) -> None:
    text, expected = FILES[name]
    assert find_checksum(text.encode(encoding), URL) == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no SHA-256"),
        (f"{SHA256}  disk-build6.qcow2", "no SHA-256"),
        (f"{SHA256[:32]}  disk.qcow2", "no SHA-256"),
        (f"{SHA256}  disk.qcow2\n{OTHER}  disk.qcow2", "conflicting"),
        ("\n<!DOCTYPE html>", "web page"),
    ],
)
def test_unusable_file_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(SourceFailed, match=reason):
        find_checksum(text.encode(), URL)
