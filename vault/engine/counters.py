"""Gives each vault its own range of a repository's AES-CTR counter.

A copy of a repository has the key and the counter of its original. If both went on from there, they
would encrypt different data with the same keystream, and whoever has both would learn the XOR of
that data. So a vault moves the counter to a random, higher value before its first write.
"""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Any

from borg.crypto.nonces import MAX_REPRESENTABLE_NONCE

# Lies beside borg's own note of the counter, so an adoption deletes both.
_MARKER = "novacron-counter-moved"
# The shortest and the longest move, as parts of the counters that are left: at first 2**50 and
# 2**59 blocks of 16 bytes. After a hundred adoptions, about a fifth of the counters is left.
_SHORTEST_PART, _LONGEST_PART = 2**14, 2**5


def move_once(key: Any) -> None:
    """Move the counter of a repository that is open for writing, unless this vault has done so.

    borg continues from the highest counter that it knows, and stores that in the repository before
    it encrypts. A process that is killed here only causes another move.
    """
    nonces = key.nonce_manager
    marker = Path(nonces.nonce_file).with_name(_MARKER)
    local = nonces.get_local_free_nonce()
    if local is not None and marker.exists():
        return
    highest = max(local or 0, nonces.get_repo_free_nonce() or 0, nonces.manifest_nonce)
    left = MAX_REPRESENTABLE_NONCE - highest
    distance = left // _SHORTEST_PART + secrets.randbelow(left // _LONGEST_PART + 1)
    nonces.commit_local_nonce_reservation(highest + distance, local)
    marker.touch()
