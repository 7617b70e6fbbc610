"""Starts and polls the jobs that copy disk files (``shared/messages/file_orders.py``).

Orders are idempotent: a step repeats its order at each poll, and the node answers with the job's
state. All functions raise NodeUnreachable and Overloaded, which are transient, and StepFailed.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.network.migration_paths import migration_path, with_path
from controlplane.commands.sagas import note
from controlplane.commands.upgrade import is_direct_copy
from controlplane.sagas.context import StepContext, StepFailed, Writes
from controlplane.sagas.vault_jobs import ask_agent
from shared.messages.file_orders import FetchFiles, FileJobState, FileOrder, OfferFiles
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Stage
from shared.records.images import Image, image_order
from shared.records.pools import Pool
from shared.runtime.codec import pack, unpack

# A copy waits this long for an unreachable node, which may be rebooting.
REBOOT_LIMIT = timedelta(minutes=10)
UNCOMPRESSED = (
    "the files are not compressed: only a direct copy between two nodes can do that (see "
    "docs/copies.md)"
)


async def order_files(context: StepContext, node_id: str, order: FileOrder) -> FileJobState:
    """Send an order to a node, and return the job's state. Raises StepFailed for a failed job."""
    query = Query(
        id=f"{context.operation.id}-{type(order).__name__}",
        kind=QueryKind.FILES,
        vm_id=order.vm,
        domain_name="",
        payload=pack(order),
    )
    job = unpack(await ask_agent(context, node_id, query), FileJobState)
    if job.stage is Stage.FAILED and job.problem is not None:
        raise StepFailed(job.problem)
    return job


async def copy_files(
    context: StepContext, source: str, destination: str, order: FetchFiles
) -> FileJobState:
    """Have ``destination`` copy files from ``source``, which may be the same node.

    Fills in the order's ``peer``, ``offer`` and ``images``, and publishes the progress. Call this
    until the job is DONE. After success or failure, send ``EndFileFetch`` to the destination, and
    ``WithdrawFiles`` to the source if that is a different node.
    """
    below = dict.fromkeys(file.image for file in order.files if file.image is not None)
    found = (context.state.find(Image, image_id) for image_id in below)
    addresses = context.parts.addresses()
    order = replace(order, images=tuple(image_order(image, addresses) for image in found if image))
    if source != destination:
        state = context.state
        sender, receiver = state.nodes[source].record, state.nodes[destination].record
        offering = OfferFiles(work=order.work, vm=order.vm, peer=receiver.name)
        pools = (stored.record for stored in state.all_of(Pool))
        from_to = ((file.original.pool, file.copy.pool) for file in order.files)
        if is_direct_copy(state, (sender, receiver), pools, from_to):
            offering = replace(offering, files=tuple(file.original for file in order.files))
        offered = await order_files(context, source, offering)
        offer = offered.offer and with_path(offered.offer, migration_path(state, receiver, sender))
        order = replace(order, peer=sender.name, offer=offer)
    job = await order_files(context, destination, order)
    if job.bytes_total:  # A restarted agent does not know at first where it resumes.
        context.report_progress(job.bytes_done, job.bytes_total, job.figures)
    return job


def note_if_uncompressed(context: StepContext, job: FileJobState, compress: bool) -> Writes | None:
    """Tell the user once that a job which was to be compressed is no direct copy."""
    is_indirect = job.figures is None and (job.bytes_done or job.stage is Stage.DONE)
    if compress and is_indirect and UNCOMPRESSED not in context.operation.notes:
        return Writes(note(UNCOMPRESSED))
    return None
