"""Compares a real vault's transfers with bare boto3 loops that have as many threads.

The double of EBS runs in a process of its own. Half of the disk is random data. The bare loops read
and write a raw file; the vault's times include the start of its processes, and borg. An upload has
to send zeros, too; the snapshot of a download has only the data.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config
from msgspec.structs import replace

from shared.messages.source_calls import CopyDisks
from shared.messages.vault import Stage, UploadDisks, VaultJobState
from shared.providers.accounts import credentials_of
from shared.records.clouds import Artifact, ArtifactKind
from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.lab.own_network import own_network
from tests.worlds.contract.clouds.ebs_double import BLOCK_BYTES, ZEROS
from tests.worlds.contract.clouds.moto_process import MotoProcess, moto_process
from tests.worlds.contract.clouds.transfers import Leader, leader_of_vault
from vault.clouds.patience import PARALLEL

SIZE_GIB = 2
# `docs/performance.md` says why a download cannot meet the upload's gate.
UPLOAD_RATIO_MAX, DOWNLOAD_RATIO_MAX = 1.5, 4.0
POLL_S = 0.1


def run() -> list[BenchResult]:
    with own_network(), moto_process() as aws, leader_of_vault(aws.account, aws.host) as leader:
        disk = leader.directory / "disk.raw"
        with disk.open("wb") as file:
            # Holes, and blocks of zeros within chunks that have data.
            for _ in range(SIZE_GIB * GIB // (4 * MIB)):
                file.write(os.urandom(3 * BLOCK_BYTES) + ZEROS + os.urandom(BLOCK_BYTES))
                file.seek(3 * BLOCK_BYTES, os.SEEK_CUR)
            file.truncate()
        upload = leader.uploading((_artifact(""),), disk)
        bare_up_s, up_s, bare_down_s, down_s = _measure(aws, leader, disk, upload)
    return [
        figure("bare upload of 2 GiB", bare_up_s, "s"),
        figure("upload of 2 GiB from a backup", up_s, "s"),
        at_most("upload", up_s / bare_up_s, "× bare", UPLOAD_RATIO_MAX),
        figure("bare download of 1 GiB", bare_down_s, "s"),
        figure("download of 1 GiB into a backup", down_s, "s"),
        at_most("download", down_s / bare_down_s, "× bare", DOWNLOAD_RATIO_MAX),
    ]


def _measure(
    aws: MotoProcess, leader: Leader, disk: Path, upload: UploadDisks
) -> tuple[float, float, float, float]:
    with (
        contextlib.closing(_client(aws, "ebs")) as ebs,
        contextlib.closing(_client(aws, "ec2")) as ec2,
    ):
        bare, own, sparse = (
            ebs.start_snapshot(VolumeSize=SIZE_GIB)["SnapshotId"] for _ in range(3)
        )
        bare_up_s = _timed(_bare_upload, ebs, bare, disk, True)
        aws.call("forget")
        ec2.delete_snapshot(SnapshotId=bare)
        up_s = _timed(_finish, leader, replace(upload, artifacts={"root": own}))
        aws.call("forget")
        ec2.delete_snapshot(SnapshotId=own)
        _bare_upload(ebs, sparse, disk, with_zeros=False)
        completed = ec2.get_waiter("snapshot_completed")
        completed.wait(SnapshotIds=[sparse], WaiterConfig={"Delay": 1})
        bare_down_s = _timed(_bare_download, ebs, sparse, leader.directory / "back.raw")
        source = replace(_artifact(sparse), disk="vol-ffffffff")
        down_s = _timed(_finish, leader, leader.copying("i-0123456789abcdef0", (source,)))
        ec2.delete_snapshot(SnapshotId=sparse)
    return bare_up_s, up_s, bare_down_s, down_s


def _artifact(snapshot: str) -> Artifact:
    return Artifact(kind=ArtifactKind.SNAPSHOT, id=snapshot, tag="", disk="root", size_gib=SIZE_GIB)


def _client(aws: MotoProcess, service: str) -> Any:
    key = credentials_of("aws", aws.account.key)
    config = Config(proxies={}, max_pool_connections=PARALLEL)
    session = boto3.Session(key.id, key.secret, None, aws.account.region)
    return session.client(service, endpoint_url=aws.account.endpoint, config=config)


def _timed(work: Callable[..., None], *arguments: object) -> float:
    os.sync()
    began_s = time.monotonic()
    work(*arguments)
    return time.monotonic() - began_s


def _finish(leader: Leader, request: UploadDisks | CopyDisks) -> None:
    while (state := leader.vault.call(request, VaultJobState)).stage is not Stage.DONE:
        assert state.problem is None, state.problem
        time.sleep(POLL_S)


def _bare_upload(ebs: Any, snapshot: str, disk: Path, with_zeros: bool) -> None:
    def put(number: int) -> bytes:
        block = os.pread(file.fileno(), BLOCK_BYTES, number * BLOCK_BYTES)
        if block == ZEROS and not with_zeros:
            return b""
        digest = hashlib.sha256(block).digest()
        ebs.put_snapshot_block(
            SnapshotId=snapshot,
            BlockIndex=number,
            BlockData=block,
            DataLength=BLOCK_BYTES,
            Checksum=base64.b64encode(digest).decode(),
            ChecksumAlgorithm="SHA256",
        )
        return digest

    with disk.open("rb") as file, ThreadPoolExecutor(PARALLEL) as pool:
        digests = list(filter(None, pool.map(put, range(SIZE_GIB * GIB // BLOCK_BYTES))))
    ebs.complete_snapshot(
        SnapshotId=snapshot,
        ChangedBlocksCount=len(digests),
        Checksum=base64.b64encode(hashlib.sha256(b"".join(digests)).digest()).decode(),
        ChecksumAlgorithm="SHA256",
        ChecksumAggregationMethod="LINEAR",
    )


def _bare_download(ebs: Any, snapshot: str, path: Path) -> None:
    def get(block: dict[str, Any]) -> None:
        data = ebs.get_snapshot_block(SnapshotId=snapshot, **block)["BlockData"].read()
        os.pwrite(file.fileno(), data, block["BlockIndex"] * BLOCK_BYTES)

    page = ebs.list_snapshot_blocks(SnapshotId=snapshot)
    blocks = page.get("Blocks", [])
    while "NextToken" in page:
        page = ebs.list_snapshot_blocks(SnapshotId=snapshot, NextToken=page["NextToken"])
        blocks += page["Blocks"]
    with path.open("wb") as file, ThreadPoolExecutor(PARALLEL) as pool:
        list(pool.map(get, blocks))
        os.fsync(file.fileno())
