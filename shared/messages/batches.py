"""Splits batches by size: fifty VMs with UEFI variables and TPM states may not fit one message."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from msgspec import Struct

from shared.messages.protocol import MESSAGE_BYTES_MAX
from shared.runtime.codec import pack

M = TypeVar("M", bound=Struct)

BATCH_BYTES_MAX = MESSAGE_BYTES_MAX // 2


def split_by_size(batch: tuple[M, ...]) -> Iterator[tuple[M, ...]]:
    """Yield a batch in order, in parts that each fit one message."""
    if len(batch) > 1 and sum(len(pack(message)) for message in batch) > BATCH_BYTES_MAX:
        half = len(batch) // 2
        yield from split_by_size(batch[:half])
        yield from split_by_size(batch[half:])
    elif batch:
        yield batch
