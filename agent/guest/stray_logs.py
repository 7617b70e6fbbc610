"""Lists and deletes console logs without a domain on this node, for the leader."""

from __future__ import annotations

from agent.hypervisor.port import Hypervisor
from shared.messages.queries import Query
from shared.runtime.codec import pack, unpack


async def answer_stray_logs(hypervisor: Hypervisor, query: Query) -> bytes:
    """Delete the logs that the query names, and return the names of the remaining ones."""
    to_delete = set(unpack(query.payload, tuple[str, ...]))
    remaining = []
    for name in await hypervisor.console_logs():
        if await hypervisor.domain(name) is not None:
            continue  # Its VM may have arrived since the leader decided.
        if name in to_delete:
            await hypervisor.delete_console_log(name)
        else:
            remaining.append(name)
    return pack(remaining)
