"""Downloads a target from its copy in a bucket, without a cluster: `novacron-vault fetch`."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from shared.messages.buckets import FetchCopy, FetchPlan
from shared.parts.cluster.buckets import BucketPlace
from shared.text.bucket_keys import bucket_key_of
from shared.text.text_files import read_given
from vault.copies import orders
from vault.engines import Engines
from vault.faults import EngineFault
from vault.recovery import add_passphrase

GIB = 1024**3
_TIME = "%Y-%m-%dT%H:%M:%SZ"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("url", help="the copy: s3://BUCKET/PREFIX")
    parser.add_argument("--to", required=True, metavar="DIR", help="a new or empty directory")
    parser.add_argument("--key-file", required=True, metavar="FILE", help="the bucket's key")
    add_passphrase(parser)
    parser.add_argument("--endpoint", default="", metavar="URL", help="the server (default: AWS)")
    parser.add_argument("--region", default="", help="the bucket's region")
    parser.add_argument(
        "--at", type=_time, metavar="TIME", help="use the last recovery point up to this time"
    )
    parser.add_argument(
        "--only",
        action="append",
        metavar="NAME",
        help="only this VM's id, or novacron for the control plane's backups; can be repeated",
    )
    parser.add_argument("--dry-run", action="store_true", help="only list the recovery points")


def fetch(arguments: argparse.Namespace) -> None:
    """Download and verify a recovery point, or list them. Raises NovacronError."""
    asked = FetchCopy(
        work="",
        place=BucketPlace(url=arguments.url, endpoint=arguments.endpoint, region=arguments.region),
        key=bucket_key_of(read_given(arguments.key_file)),
        passphrase=read_given(arguments.passphrase_file),
        to=arguments.to if "://" in arguments.to else str(Path(arguments.to).absolute()),
        at=arguments.at,
        dry_run=arguments.dry_run,
    )
    order = orders.fetch_order(asked, arguments.only or ())
    with tempfile.TemporaryDirectory(prefix="novacron-vault-") as home:
        engines = Engines(Path(home), "novacron-recovery")
        try:
            found = engines.start(order, _show_progress).result.result()
        except EngineFault as fault:
            raise orders.error_of(fault) from fault
        finally:
            engines.stop()
    if asked.dry_run:
        _show_plan(orders.plan_of(found))
        return
    at = datetime.fromtimestamp(found["at_s"], UTC)
    sys.stderr.write(f"{order['url']} is downloaded and verified, as of {at:{_TIME}}\n")


def _time(text: str) -> datetime:
    try:
        if (at := datetime.fromisoformat(text)).tzinfo is not None:
            return at
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"{text!r} is no time with a zone, such as 2027-02-01T02:00Z")


def _show_progress(fields: Mapping[str, Any]) -> None:
    if sys.stderr.isatty():
        sys.stderr.write(f"{fields['done'] / GIB:.1f} of {fields['total'] / GIB:.1f} GiB\r")


def _show_plan(plan: FetchPlan) -> None:
    sys.stdout.write(f"{'AT':20}  {'GIB':>8}  BACKUPS  VAULT\n")
    for point in plan.points:
        size = point.size_bytes / GIB
        sys.stdout.write(f"{point.at:{_TIME}}  {size:8.1f}  {point.backups:7}  {point.vault}\n")
    sys.stdout.write(
        f"would download {plan.chosen.size_bytes / GIB:.1f} GiB, as of {plan.chosen.at:{_TIME}}; "
        f"{plan.free_bytes / GIB:.1f} GiB are free\n"
    )
