"""Carries out the orders about a target's copy in a bucket: claim, upload and fetch."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

from vault.bucket import download, ownership, protection
from vault.bucket.manifest import MANIFEST, OWNER, Head, Owner, Seal, objects_of
from vault.bucket.place import place_of
from vault.bucket.port import Stored
from vault.bucket.s3 import S3Bucket
from vault.bucket.upload import Options, Round
from vault.engine.committed import DirectorySource
from vault.engine.faults import Fault
from vault.engine.order_types import BucketOrder, ClaimOrder, FetchOrder, UploadOrder
from vault.engine.repositories import TARGET, Place
from vault.engine.settings import settings

Send = Callable[[Mapping[str, Any]], None]

# The kernel derives the priority of I/O from it.
NICENESS = 19
# Backups that are made during a round count as pending after this time.
RECOUNT_PERIOD_S = 10.0
POINTS_MAX = 50


def carry_out(order: BucketOrder, send: Send) -> Mapping[str, Any]:
    """Return an order's result. Raises Fault, OSError."""
    seal = Seal(order["passphrase"])
    if order["do"] == "fetch":
        return _fetch(order, S3Bucket(**order["bucket"]), seal, send)
    source = DirectorySource(Place(order["url"]))
    source.require()
    me = Owner(writer=settings.holder, vault=order["vault"])
    if order["do"] == "claim":
        return _claim(order, source, seal, me)
    return _upload(order, source, seal, me, send)


def _claim(order: ClaimOrder, source: DirectorySource, seal: Seal, me: Owner) -> Mapping[str, Any]:
    bucket = S3Bucket(**order["bucket"])
    ownership.check_claim(bucket, seal, source.path, me, order["take_over"])
    checks = protection.check(bucket, math.ceil(order["min_age_days"]))
    if not order["dry_run"]:
        failed = [check["detail"] for check in checks if check["verdict"] == "failed"]
        if failed and not order["allow_unprotected"]:
            raise Fault(
                "unprotected",
                f"a stolen key could destroy the copy in {bucket.url}: {'; '.join(failed)}. Set "
                "the bucket up as in docs/off-site.md, or use --allow-unprotected",
            )
        bucket.write(OWNER, seal.owner(me))
    return {"protection": checks, "pending": _pending(source, seal, bucket.address)}


def _upload(
    order: UploadOrder, source: DirectorySource, seal: Seal, me: Owner, send: Send
) -> Mapping[str, Any]:
    sent, ended, sending = 0, threading.Event(), threading.Lock()
    access = order["bucket"]
    address = place_of(access["url"], access["endpoint"], access["region"]).address

    def report(**fields: object) -> None:
        with sending:
            send({"event": "progress", **fields})

    def on_damage(finding: str, whole: dict[str, list[str]]) -> None:
        report(finding=finding, whole=whole)

    def count() -> None:
        pending = _pending(source, seal, address)
        report(pending=pending and max(1, pending - sent))

    def recount() -> None:
        while not ended.wait(RECOUNT_PERIOD_S):
            count()

    def progress(done: int, _total: int) -> None:
        nonlocal sent
        sent = done
        # Only now: a restore may have waited for the locks under which the files were linked.
        with contextlib.suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, 0, NICENESS)

    count()
    counting = threading.Thread(target=recount, daemon=True)
    counting.start()
    try:
        time.sleep(order["delay_s"])
        bucket = S3Bucket(**order["bucket"])
        options = Options(order["compares"], order["forgets_vanished"])
        work = Round(source, bucket, seal, me, on_damage=on_damage)
        result: dict[str, Any] = {**work.run(options, progress)}
    finally:
        ended.set()
        counting.join()
        sent = 0
        count()
    result["backups"].pop(TARGET, None)
    result["manifest_bytes"] = (source.path / MANIFEST).stat().st_size
    if order["inspects"]:
        days = math.ceil(order["min_age_days"])
        result["protection"] = protection.check(bucket, days, is_in_use=True)
        with contextlib.suppress(Fault):  # The round counts without it.
            result["stored_bytes"] = bucket.stored_bytes()
    return result


def _pending(source: DirectorySource, seal: Seal, url: str) -> int | None:
    """Return the committed bytes that the last manifest lacks. Takes no lock, asks no server."""
    try:
        source.require()
        path = source.path / MANIFEST
        last = seal.read_manifest(path.read_bytes()) if path.exists() else None
        known = last.repositories if last is not None and last.head["url"] == url else {}
        return sum(
            _size(source.path / name, known[key]["transaction"] + 1 if key in known else 0, newest)
            for name, key, newest in source.repositories()
            if newest is not None
        )
    except (Fault, OSError):
        return None


def _size(repository: Path, first: int, last: int) -> int:
    """Return the bytes of a range of segments, with the index of the last."""
    total = 0
    files = (*repository.glob("data/*/*"), *repository.glob(f"*.{last}")) if first <= last else ()
    for file in files:
        number = file.name.rpartition(".")[2]
        if number.isdigit() and first <= int(number) <= last:
            with contextlib.suppress(FileNotFoundError):  # It was compacted meanwhile.
                total += file.stat().st_size
    return total


def _fetch(order: FetchOrder, bucket: S3Bucket, seal: Seal, send: Send) -> Mapping[str, Any]:
    to, at_s = Path(order["url"]), order["at_s"]
    if order["dry_run"]:
        stored, manifest, _ = download.choose(bucket, seal, at_s)
        files = objects_of(download.selected(manifest, order["only"]))
        size = sum(file["size"] for file in files.values())
        free = download.check_place(to, size)
        download.check_versions(bucket, files)
        return {
            "points": [_point(*it) for it in islice(download.points(bucket, seal), POINTS_MAX)],
            "chosen": _point(stored, manifest.head) | {"size_bytes": size},
            "free_bytes": free,
        }
    if order["is_repeated"] and (to / TARGET / "config").exists():
        return {}

    def progress(done: int, total: int) -> None:
        send({"event": "progress", "done": done, "total": total})

    return {"at_s": download.recover(bucket, seal, to, at_s, order["only"], progress)["at_s"]}


def _point(stored: Stored, head: Head) -> dict[str, Any]:
    return {
        "at": stored.at_s,
        "vault": head["writer"],
        "size_bytes": head["size"],
        "backups": head["backups"],
    }
