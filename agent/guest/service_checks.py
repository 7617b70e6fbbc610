"""Checks whether a guest accepts TCP connections, or answers an HTTP request with success.

Only the status line is read, and no redirect is followed: the guest's answer is untrusted.
"""

from __future__ import annotations

import asyncio
import errno
import re
from collections.abc import Awaitable, Callable

from shared.parts.membership import CheckKind, Probe, ProbeResult
from shared.runtime.timeouts import TIMEOUT_FACTOR

LIMIT_S = 2.0 * TIMEOUT_FACTOR
_LINE_BYTES_MAX = 4096
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})\b")

# Takes the domain's name. Returns None if the node itself could not make the check.
ServiceCheck = Callable[[str, Probe], Awaitable[ProbeResult | None]]


async def check_service(_: str, probe: Probe) -> ProbeResult | None:
    """Implements ``ServiceCheck``; a result is conclusive if the guest has answered at all."""
    check, writer = probe.check, None
    try:
        async with asyncio.timeout(LIMIT_S):
            reader, writer = await asyncio.open_connection(
                probe.address, check.port, limit=_LINE_BYTES_MAX
            )
            if check.kind is CheckKind.HTTP:
                return ProbeResult(check=check, failure=await _request(probe, reader, writer))
            return ProbeResult(check=check)
    except ConnectionError as error:
        verb = "refuses" if isinstance(error, ConnectionRefusedError) else "resets"
        return ProbeResult(check=check, failure=f"port {check.port} {verb} connections")
    except OSError as error:
        is_silent = error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
        if not (is_silent or isinstance(error, TimeoutError)):
            return None
        failure = f"no answer from port {check.port} of {probe.address}"
        return ProbeResult(check=check, failure=failure, is_conclusive=writer is not None)
    finally:
        if writer is not None:
            writer.close()


async def _request(probe: Probe, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:
    """Return why the response is no success; empty if it is."""
    host = f"[{probe.address}]" if ":" in probe.address else probe.address
    writer.write(
        f"GET {probe.check.path} HTTP/1.1\r\nHost: {host}:{probe.check.port}\r\n"
        "User-Agent: novacron-readiness\r\nConnection: close\r\n\r\n".encode()
    )
    try:
        found = _STATUS_LINE.match(await reader.readline())
    except ValueError:  # the line is too long
        found = None
    if found is None:
        return "the response is not HTTP"
    status = int(found[1])
    return "" if 200 <= status < 400 else f"HTTP status {status}"
