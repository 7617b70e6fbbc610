"""A real replica sends to receivers with every kind of fault, all at the same time."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from controlplane.features.webhooks.services.state import DeliveryPhase
from controlplane.features.webhooks.services.webhooks import WebhookView
from controlplane.outbound.webhook import SLOW_PAUSE_S, signature, signing_key
from tests.integration.replica_api import BASE, Api, Refused, until
from tests.integration.replica_process import free_ports
from tests.integration.world import LONG_LEASE, new_world
from tests.outbound.webhook_api import (
    allow,
    are_in_order,
    create_webhook,
    delivery_in,
    events_in,
    present_revision,
    vm_events,
)
from tests.outbound.webhook_receiver import SILENCE, TAKEN, Receiver, Request, answer
from tests.outbound.webhook_tls import Certificates

pytestmark = pytest.mark.etcd

# What a tenant is told of the receivers that take nothing: the status, and a part of the reason.
DOWN = {
    "away": (None, "connection refused"),
    "failing": (500, "status 500"),
    "busy": (429, "status 429"),
    "moved": (308, "redirect"),
    "expired": (None, "certificate has expired"),
}


class Receivers:
    """One for each fault, by the name of its webhook; ``away`` does not listen yet."""

    def __init__(self, stack: AsyncExitStack, certificates: Certificates) -> None:
        self.stack = stack
        self.certificates = certificates
        self.of = {
            "good": Receiver(),
            "slow": Receiver(delay_s=0.5),
            "silent": Receiver(SILENCE),
            "picky": Receiver(self._refuse_once),
            "away": Receiver(),
            "failing": Receiver(answer(500, body=b"s3cret")),
            "gone": Receiver(answer(410)),
            "busy": Receiver(answer(429, "Retry-After: 10")),
            "moved": Receiver(answer(308, "Location: /s3cret/elsewhere")),
            "expired": Receiver(),
            "near": Receiver(),
        }
        self.refused: list[Request] = []
        (self.of["away"].port,) = free_ports(1)

    async def listen(self, name: str) -> None:
        tls = self.certificates.expired if name == "expired" else self.certificates.valid
        await self.stack.enter_async_context(self.of[name].listening(self.of[name].port, tls))

    async def get(self, names: tuple[str, ...], events: dict[str, Any]) -> None:
        """Return once these receivers have taken the events, and no others."""

        async def look() -> bool:
            return all(events.keys() <= events_in(self.of[name].taken).keys() for name in names)

        await until(look, f"all events at {names}")
        for name in names:
            taken = [each for each in self.of[name].taken if each.event["kind"] != "webhook.test"]
            assert events_in(taken) == events, name

    def _refuse_once(self, request: Request) -> bytes:
        if self.refused or request.event["object_name"] != "vm-1":
            return TAKEN
        self.refused.append(request)
        return answer(500)


@pytest.mark.parametrize("away_s", [0, pytest.param(60, marks=pytest.mark.long)])
async def test_faulty_receivers_miss_nothing_and_delay_nobody(tmp_path: Path, away_s: int) -> None:
    """Receivers are faulty until the API says so, which takes 5 s, and for ``away_s`` more."""
    async with AsyncExitStack() as stack:
        receivers = Receivers(stack, Certificates(tmp_path))
        of = receivers.of
        for name in [each for each in of if each != "away"]:
            await receivers.listen(name)
        # The system's resolver reads this name as 127.0.0.1 by itself.
        near = f"127.1:{of['near'].port}"
        alerts = {"hosts": [near], "ca": str(receivers.certificates.ca)}
        api = (await stack.enter_async_context(new_world({**LONG_LEASE, "alerts": alerts}))).api
        secret = await _create_webhooks(api, of, near)
        events = await _make_events(api)

        await receivers.get(("good", "slow"), events)
        # Later, the leader probes each idle receiver on a new connection.
        connections = of["good"].connections
        _check_signatures(of["good"].taken, secret)
        await _check_reasons(api)
        await asyncio.sleep(away_s)
        assert {each.path for each in of["moved"].requests} == {"/s3cret"}
        assert (of["expired"].requests, of["near"].connections) == ([], 0)
        for name in ("gone", "busy"):
            assert len(_first_minute(of[name])) <= 8, "only those that were under way"

        await receivers.listen("away")
        for name in ("failing", "gone", "busy", "moved", "silent"):
            of[name].reply = TAKEN
        await api.post(WebhookView, "/webhooks/gone/actions/test", {})
        mended = ("away", "failing", "gone", "moved", *(("busy", "silent") if away_s else ()))
        await receivers.get((*mended, "picky"), events)
        assert receivers.refused[0].id in {each.id for each in of["picky"].taken}
        for name in ("good", "slow", "away", "gone"):
            assert are_in_order(of[name].taken), name
        assert connections <= 8 < len(of["good"].requests) == len(events)
        for name in mended:
            await delivery_in(api, name, DeliveryPhase.WORKING)
            assert (await api.get(WebhookView, f"/webhooks/{name}")).dead_letters == 0


async def _create_webhooks(api: Api, of: dict[str, Receiver], near: str) -> str:
    """Return the secret of the good one. Neither list of hosts counts for the other's webhooks."""
    tenants = {name: each.origin for name, each in of.items() if name != "near"}
    await allow(api, *tenants.values())
    for origin, cluster in ((near, False), (tenants["good"], True)):
        with pytest.raises(Refused) as refused:
            await create_webhook(api, "other", f"https://{origin}/", cluster=cluster)
        assert [each.pointer for each in refused.value.problem.errors] == ["/url"]
    await create_webhook(api, "near", f"https://{near}/s3cret", cluster=True)
    made = [await create_webhook(api, name, f"https://{at}/s3cret") for name, at in tenants.items()]
    return str(made[0].secret)


async def _make_events(api: Api) -> dict[str, Any]:
    since = await present_revision(api)
    for number in range(10):
        await api.create(f"vm-{number}", power="stopped")
        for step in "12":
            changed = await api.send("PATCH", f"{BASE}/vms/vm-{number}", {"labels": {"a": step}})
            assert changed.status_code == 200, changed.text
    events = await vm_events(api, since)
    assert len(events) >= 30
    return events


def _check_signatures(requests: list[Request], secret: str) -> None:
    for each in requests:
        at = int(each.headers["webhook-timestamp"])
        expected = signature(signing_key(secret), each.id, at, each.body.encode())
        assert each.headers["webhook-signature"] == expected
        assert abs(time.time() - at) < 300


async def _check_reasons(api: Api) -> None:
    for name, (status, why) in DOWN.items():
        delivery = await delivery_in(api, name, DeliveryPhase.DOWN)
        assert (delivery.status, why in str(delivery.why)) == (status, True), delivery
        assert not [each for each in ("s3cret", "[alerts]") if each in str(delivery.why)]
    assert (await delivery_in(api, "gone", DeliveryPhase.GONE)).status == 410
    assert "resolves to 127.0.0.1" in str((await delivery_in(api, "near", DeliveryPhase.DOWN)).why)


def _first_minute(receiver: Receiver) -> list[Request]:
    end_s = receiver.requests[0].at_s + SLOW_PAUSE_S - 1
    return [each for each in receiver.requests if each.at_s < end_s]
