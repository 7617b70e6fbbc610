"""The cost of a cloud: a replica in this process against moto, in a network without a route out.

Creations alternate with a bare boto3 loop that has the same key and proxy, and likewise waits until
its instances run. Stalls are the loop's CPU time between two turns, while all instances are VMs.
"""

from __future__ import annotations

import asyncio
import contextlib
import statistics
import time
from collections.abc import Awaitable
from typing import Any

import boto3
from botocore.config import Config

from controlplane.__main__ import settle_memory
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.schemas import AdoptInstanceOrder
from controlplane.features.clouds.services.resources import adopt_instance, list_resources
from shared.providers.accounts import credentials_of
from tests.bench.result import BenchResult, at_most, figure
from tests.worlds.contract.clouds.cluster import cloud_cluster
from tests.worlds.contract.clouds.moto_site import MotoSite, moto_site
from tests.worlds.contract.clouds.site import eventually
from tests.worlds.features.clouds import ADMIN, create_at_cloud

CREATED, ROUNDS, LISTED = 20, 3, 300
RATIO_MAX, STALL_MAX_MS = 2.0, 20.0


def run() -> list[BenchResult]:
    ours_s, bare_s = [], []
    for _ in range(ROUNDS):
        # New accounts, since moto needs 4 ms to list an instance, also a terminated one.
        with moto_site() as site:
            bare_s.append(_bare_s(site))
        with moto_site() as site:
            ours_s.append(asyncio.run(_ours_s(site)))
    ours, bare = statistics.median(ours_s), statistics.median(bare_s)
    with moto_site() as site:
        return [
            figure("clouds.create_20_bare", bare, "s"),
            figure("clouds.create_20", ours, "s"),
            at_most("clouds.create_ratio", ours / bare, "ratio", RATIO_MAX),
            *asyncio.run(_listings(site)),
        ]


def _bare_s(site: MotoSite) -> float:
    key, account = credentials_of("aws", site.account.key), site.account
    session = boto3.Session(key.id, key.secret, None, account.region)
    ec2 = session.client("ec2", endpoint_url=account.endpoint, config=Config(proxies={}))
    with contextlib.closing(ec2):
        for count in (1, CREATED):  # The first round is a warm-up.
            began_s = time.monotonic()
            ids = [_run_instances(site, ec2, 1)[0] for _ in range(count)]
            ec2.get_waiter("instance_running").wait(InstanceIds=ids)
    return time.monotonic() - began_s


async def _ours_s(site: MotoSite) -> float:
    async with cloud_cluster(site, Pace()) as cluster:
        for count in (1, CREATED):
            began_s, names = time.monotonic(), [f"vm-{count}-{index}" for index in range(count)]
            for operation in [await create_at_cloud(cluster.context, name) for name in names]:
                await cluster.succeeds(operation.id)
        return time.monotonic() - began_s


def _run_instances(site: MotoSite, ec2: Any, count: int) -> list[str]:
    offer = site.offer
    answer = ec2.run_instances(
        ImageId=offer.image,
        InstanceType=offer.type,
        SubnetId=offer.nic.network,
        MinCount=count,
        MaxCount=count,
    )
    return [instance["InstanceId"] for instance in answer["Instances"]]


async def _listings(site: MotoSite) -> list[BenchResult]:
    ids = _run_instances(site, site.ec2, LISTED)
    async with cloud_cluster(site, Pace(poll_s=5)) as cluster:
        settle_memory()  # As a real replica does after its start.
        orders = (AdoptInstanceOrder(instance=instance_id) for instance_id in ids)
        for operation in [
            await adopt_instance(cluster.context, ADMIN, "amazon", o) for o in orders
        ]:
            await cluster.succeeds(operation.id)
        polls_ms = await _longest_stall_ms(_polls(site, 3))
        show_ms = await _longest_stall_ms(list_resources(cluster.context, ADMIN, "amazon"))
    return [
        at_most("clouds.poll_300_stall", polls_ms, "ms", STALL_MAX_MS),
        at_most("clouds.show_300_stall", show_ms, "ms", STALL_MAX_MS),
    ]


async def _polls(site: MotoSite, count: int) -> None:
    async def begun() -> int:
        return len(site.proxy.sent(site.listing))

    site.proxy.reset()
    await eventually(begun, lambda found: found > count)


async def _longest_stall_ms(work: Awaitable[object]) -> float:
    task, longest_s = asyncio.ensure_future(work), 0.0
    while not task.done():
        before_s = time.thread_time()
        await asyncio.sleep(0.001)
        longest_s = max(longest_s, time.thread_time() - before_s)
    task.result()
    return longest_s * 1000
