"""Packs a VM's cloud-init data into the one text that providers accept. Pure."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json

from shared.records.cloud_init import Seed

# Adds the keys to any that the user's data has, and leaves a host name from there as it is.
_MERGE = "Merge-Type: list(append)+dict(no_replace,recurse_list)+str()\n"


def user_data_of(seed: Seed, size_max: int) -> bytes:
    """Return a MIME multipart, compressed if it is too large otherwise; it may still be.

    The same seed gives the same bytes: AWS refuses a repeated request that differs.
    """
    own: dict[str, object] = {"hostname": seed.hostname}
    if seed.ssh_keys:
        own["ssh_authorized_keys"] = seed.ssh_keys
    parts = [_part(text) for text in (seed.vendor_data, seed.user_data) if text]
    parts.append(_MERGE + _part(f"#cloud-config\n{json.dumps(own, ensure_ascii=False)}\n"))
    boundary = hashlib.sha256("".join(parts).encode()).hexdigest()[:32]
    head = f'Content-Type: multipart/mixed; boundary="{boundary}"\nMIME-Version: 1.0\n\n'
    body = "".join(f"--{boundary}\n{part}\n" for part in parts)
    data = f"{head}{body}--{boundary}--\n".encode()
    return data if len(data) <= size_max else gzip.compress(data, mtime=0)


def _part(text: str) -> str:
    """Return a part with its headers. cloud-init tells the type of plain text by its first line."""
    if "mime-version:" in text[:4096].lower():
        return text.lstrip()
    if text.isascii() and "\r" not in text:
        return f"Content-Type: text/plain\n\n{text}"
    encoded = base64.encodebytes(text.encode()).decode()
    return (
        f"Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: base64\n\n{encoded}"
    )
