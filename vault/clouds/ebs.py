"""Reads and writes the blocks of EBS snapshots, with the EBS direct API."""

from __future__ import annotations

import base64
import hashlib
import itertools
import threading
from collections.abc import Iterable, Iterator

from shared.errors import CloudUnreachable
from shared.providers.aws import Aws
from shared.providers.aws_calls import Json, Refusal
from shared.records.clouds import ArtifactKind
from shared.text.units import GIB
from vault.clouds.patience import RETRY_LIMIT_S, awaited, in_parallel, retried
from vault.clouds.pieces import Pieces
from vault.importer.frames import SourceRequestFailed
from vault.importer.nbd_export import Reply

BLOCK_BYTES = 512 * 1024
PAGE_BLOCKS = 10_000
_ZEROS = bytes(BLOCK_BYTES)


class SnapshotReader:
    """Has the methods of ``NbdExport``. Ranges are whole blocks, in ascending order."""

    def __init__(self, aws: Aws, snapshot_id: str) -> None:
        self._aws, self._id = aws, snapshot_id
        self.size = 0
        # The tokens of allocated blocks; all below ``_listed_to`` are known.
        self._tokens: dict[int, str] = {}
        self._listed_to = 0
        self._list_more()

    def close(self) -> None:
        pass

    def data_extents(self, offset: int, end: int) -> list[tuple[int, int]]:
        self._tokens = {n: token for n, token in self._tokens.items() if n * BLOCK_BYTES >= offset}
        while self._listed_to * BLOCK_BYTES < min(end, self.size):
            self._list_more()
        starts = (number * BLOCK_BYTES for number in self._tokens)
        return [(start, start + BLOCK_BYTES) for start in starts if start < end]

    def read(self, ranges: Iterable[tuple[int, int]]) -> Iterator[Reply]:
        return in_parallel(self._read_range, ranges)

    def _list_more(self) -> None:
        page = self._page(self._listed_to, PAGE_BLOCKS)
        if page["BlockSize"] != BLOCK_BYTES:
            raise SourceRequestFailed(f"{self._id} has blocks of {page['BlockSize']} bytes")
        self.size, tokens = page["VolumeSize"] * GIB, _tokens_of(page)
        self._tokens |= tokens
        self._listed_to = max(tokens) + 1 if page.get("NextToken") else self.size // BLOCK_BYTES

    def _page(self, first: int, count: int) -> Json:
        """Return the next page that has blocks, or the last one.

        A page token expires after an hour, so none is kept while blocks are read.
        """
        asked: Json = {"SnapshotId": self._id, "MaxResults": count, "StartingBlockIndex": first}
        while True:
            page = retried(lambda: self._aws.call_ebs("list_snapshot_blocks", **asked), _may_pass)
            if page.get("Blocks") or not page.get("NextToken"):
                return page
            asked["NextToken"] = page["NextToken"]

    def _read_range(self, wanted: tuple[int, int]) -> Reply:
        reply = Reply(*wanted)
        for at in range(0, len(reply.data), BLOCK_BYTES):
            if (number := (reply.offset + at) // BLOCK_BYTES) in self._tokens:
                reply.data[at : at + BLOCK_BYTES] = self._block(number)
        return reply

    def _block(self, number: int) -> bytes:
        def get() -> bytes:
            asked = {"SnapshotId": self._id, "BlockIndex": number}
            try:
                answer = self._aws.call_ebs(
                    "get_snapshot_block", **asked, BlockToken=self._tokens[number]
                )
            except Refusal as error:
                if error.reason == "INVALID_BLOCK_TOKEN":
                    self._tokens |= _tokens_of(self._page(number, PAGE_BLOCKS))
                raise
            data: bytes = answer["BlockData"].read()
            if len(data) != BLOCK_BYTES or _text(_digest(data)) != answer["Checksum"]:
                raise CloudUnreachable(f"block {number} of {self._id} has a wrong checksum")
            return data

        return retried(get, _may_pass)


def write_snapshot(aws: Aws, snapshot_id: str, pieces: Pieces) -> None:
    """Write all blocks of a pending snapshot, also those that an earlier attempt has written."""
    if retried(lambda: is_complete(aws, snapshot_id)):
        return
    was_completed, zeros_digest = threading.Event(), _digest(_ZEROS)

    def put(block: tuple[int, bytes]) -> bytes:
        number, data = block
        digest = zeros_digest if data is _ZEROS else _digest(data)
        asked = {"BlockIndex": number, "BlockData": data, "DataLength": len(data)}
        retried(lambda: change("put_snapshot_block", digest, **asked), _may_pass)
        return digest

    def change(method: str, digest: bytes, **asked: object) -> None:
        checksum = {"Checksum": _text(digest), "ChecksumAlgorithm": "SHA256"}
        try:
            if not was_completed.is_set():
                aws.call_ebs(method, SnapshotId=snapshot_id, **checksum, **asked)
        except Refusal as error:
            if error.aws_code != "ValidationException" or _may_pass(error):
                raise
            # The answer to an earlier CompleteSnapshot may have been lost, and it is still pending.
            what = f"EBS refuses a request ({error}), and {snapshot_id} is still pending"
            awaited(lambda: is_complete(aws, snapshot_id) or None, what, RETRY_LIMIT_S)
            was_completed.set()

    size, total, count = pieces.open(as_qcow2=False), hashlib.sha256(), 0
    for digest in in_parallel(put, blocks_of(pieces, size)):
        total.update(digest)
        count += 1
    summary = {"ChangedBlocksCount": count, "ChecksumAggregationMethod": "LINEAR"}
    retried(lambda: change("complete_snapshot", total.digest(), **summary), _may_pass)
    # EBS compares the count and the checksum after it has answered.
    await_snapshot(aws, snapshot_id)


def blocks_of(pieces: Iterable[tuple[int, bytes]], size: int) -> Iterator[tuple[int, bytes]]:
    """Yield numbers and data of all blocks. Pieces begin at multiples of a block.

    Zeros are sent, too: a block that an encrypted snapshot lacks reads as random data.
    """
    following = 0
    for offset, data in itertools.chain(pieces, [(size + -size % BLOCK_BYTES, b"")]):
        first, rest = divmod(offset, BLOCK_BYTES)
        if rest:
            raise SourceRequestFailed("the backup's chunks are not multiples of 512 KiB")
        yield from ((number, _ZEROS) for number in range(following, first))
        for at in range(0, len(data), BLOCK_BYTES):
            block = data[at : at + BLOCK_BYTES].ljust(BLOCK_BYTES, b"\0")
            following = first + at // BLOCK_BYTES + 1
            yield following - 1, block


def await_snapshot(aws: Aws, snapshot_id: str) -> None:
    def exists() -> object:
        return aws.artifact(ArtifactKind.SNAPSHOT, snapshot_id)

    def is_ready() -> bool | None:
        # EC2 denies a new snapshot for a while.
        awaited(exists, f"{snapshot_id} does not exist", RETRY_LIMIT_S)
        return is_complete(aws, snapshot_id) or None

    awaited(is_ready, f"{snapshot_id} is still pending")


def is_complete(aws: Aws, snapshot_id: str) -> bool:
    state = aws.artifact(ArtifactKind.SNAPSHOT, snapshot_id)
    if state is not None and state.failure:
        raise SourceRequestFailed(f"{snapshot_id} has failed ({state.failure}): try again")
    return state is not None and state.is_ready


def _may_pass(error: Exception) -> bool:
    """EBS also answers 4xx for a snapshot that is too new, and for a body that came too slowly."""
    return isinstance(error, Refusal) and (
        error.aws_code in ("ResourceNotFoundException", "RequestTimeoutException")
        or error.reason in ("INVALID_BLOCK_TOKEN", "WRITE_REQUEST_TIMEOUT")
        or error.reason == "CONFLICTING_BLOCK_UPDATE"
        or "Failed to read block data" in str(error)
    )


def _tokens_of(page: Json) -> dict[int, str]:
    return {block["BlockIndex"]: block["BlockToken"] for block in page.get("Blocks", ())}


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def _text(digest: bytes) -> str:
    return base64.b64encode(digest).decode()
