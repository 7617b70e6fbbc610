"""Runs rclone, which inherits no settings, and dies with the process that started it."""

from __future__ import annotations

import ctypes
import hashlib
import json
import os
import shutil
import signal
import ssl
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path

from vault.bucket.fault import Fault
from vault.bucket.port import Progress

MULTIPART_BYTES, PART_BYTES = 64 * 1024**2, 8 * 1024**2
_PR_SET_PDEATHSIG = 1
_SETTINGS = {
    "CONFIG": os.devnull,
    "FILES_FROM_RAW": "-",
    "COPY_LINKS": "true",
    "USE_JSON_LOG": "true",
    "STATS": "1s",
    "STATS_LOG_LEVEL": "NOTICE",
    # The next round is the retry.
    "RETRIES": "1",
    "LOW_LEVEL_RETRIES": "4",
    "CONTIMEOUT": "20s",
    "TIMEOUT": "2m",
    # Not after a transfer: an ETag is no MD5 under some encryption. The server checks the MD5 of
    # each upload, and a recovery the SHA-256 of each file.
    "IGNORE_CHECKSUM": "true",
    # 4 files with 2 parts each. rclone enlarges the parts of a file that would have over 10,000.
    "TRANSFERS": "4",
    "BUFFER_SIZE": "2M",
    "S3_UPLOAD_CUTOFF": f"{MULTIPART_BYTES}B",
    "S3_CHUNK_SIZE": f"{PART_BYTES}B",
    "S3_UPLOAD_CONCURRENCY": "2",
    "S3_NO_CHECK_BUCKET": "true",
    "S3_ENV_AUTH": "false",
}


def program() -> str:
    """Raises Fault."""
    if (found := shutil.which("rclone")) is None:
        raise Fault("no_rclone", "rclone is not installed on this machine: apt install rclone")
    return found


def etag_of(path: Path) -> str:
    """Return the ETag that a file's upload gets, unless the server encrypts it with a KMS."""
    md5 = partial(hashlib.md5, usedforsecurity=False)
    with path.open("rb") as file:
        if path.stat().st_size < MULTIPART_BYTES:
            return hashlib.file_digest(file, md5).hexdigest()
        parts = [md5(part).digest() for part in iter(partial(file.read, PART_BYTES), b"")]
    return f"{md5(b''.join(parts)).hexdigest()}-{len(parts)}"


def copy(
    source: str, to: str, keys: Sequence[str], settings: Mapping[str, str], progress: Progress
) -> str | None:
    """Return rclone's first error if it has failed."""
    environment = {f"RCLONE_{name}": value for name, value in {**_SETTINGS, **settings}.items()}
    trusted = ssl.get_default_verify_paths()
    environment |= {"SSL_CERT_FILE": trusted.cafile or "", "SSL_CERT_DIR": trusted.capath or ""}
    environment |= {"HOME": "/nonexistent", "AWS_EC2_METADATA_DISABLED": "true"}
    with tempfile.TemporaryFile() as names:
        names.writelines(f"{key}\n".encode() for key in keys)
        names.seek(0)
        with subprocess.Popen(
            [program(), "copy", source, to],
            stdin=names,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=environment,
            preexec_fn=_dying_with(os.getpid()),  # noqa: PLW1509 - it takes no lock
        ) as process:
            try:
                error = _follow(process.stderr or (), progress)
            except BaseException:
                process.kill()
                raise
    return (error or f"status {process.returncode}") if process.returncode else None


def _follow(log: Iterable[bytes], progress: Progress) -> str:
    """Report the progress; return the first error, or else the last message."""
    error = last = ""
    for line in log:
        try:
            entry = json.loads(line)
        except ValueError:
            entry = {"msg": line.decode(errors="replace")}
        if "stats" in entry:
            progress(entry["stats"]["bytes"], entry["stats"]["totalBytes"])
        else:
            last = entry["msg"]
            error = error or (last if entry.get("level") == "error" else "")
    return error or last


def _dying_with(parent: int) -> Callable[[], None]:
    """Not by setpriv, which needs a system call that the vault's unit forbids."""
    prctl = ctypes.CDLL(None).prctl

    def prepare() -> None:
        if prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0) or os.getppid() != parent:
            os._exit(1)

    return prepare
