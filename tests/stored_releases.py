"""The archives of what each release has stored (``tests/data/stored``), and their peers."""

from __future__ import annotations

import contextlib
import socket
import zipfile
from collections.abc import Iterator
from pathlib import Path

from shared.version import release_of
from tests.source_tree import ROOT

STORED = ROOT / "tests" / "data" / "stored"
# Stored records name a vault, receivers and a member cell at these ports; a leader connects there.
PEER_ADDRESS = "127.77.0.1"
VAULT_PORT, RECEIVER_PORT, MEMBER_PORT = 14446, 14443, 14444


def releases_since(first: str) -> list[str]:
    """Return the releases with an archive, from the first one that stored a format."""
    releases = sorted((path.stem for path in STORED.glob("*.zip")), key=release_of)
    return releases[releases.index(first) :]


def unpack_stored(release: str, directory: Path) -> Path:
    with zipfile.ZipFile(STORED / f"{release}.zip") as archive:
        archive.extractall(directory)
    return directory


@contextlib.contextmanager
def refusing(*ports: int) -> Iterator[None]:
    """Bind ports of ``PEER_ADDRESS`` without listening, so that no connection reaches a program."""
    with contextlib.ExitStack() as stack:
        for port in ports:
            bound = stack.enter_context(socket.socket())
            # Tests of several releases run at once, and a vault may have just left the port.
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.bind((PEER_ADDRESS, port))
        yield
