"""Makes webhooks at a real replica, and reads what they should get."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from controlplane.features.webhooks.services.state import DeliveryPhase, DeliveryView
from controlplane.features.webhooks.services.webhooks import WebhookView
from tests.integration.replica_api import BASE, Api, until
from tests.outbound.webhook_receiver import Request

VM_EVENTS = "vm.*"


async def allow(api: Api, *hosts: str) -> None:
    answer = await api.send("PATCH", f"{BASE}/cluster/settings", {"webhooks": {"hosts": hosts}})
    assert answer.status_code == 200, answer.text


async def create_webhook(api: Api, name: str, url: str, *, cluster: bool = False) -> WebhookView:
    body = {"name": name, "url": url, "kinds": [VM_EVENTS], "cluster": cluster}
    return await api.post(WebhookView, "/webhooks", body)


async def delivery_in(api: Api, name: str, phase: DeliveryPhase) -> DeliveryView:
    """Return a webhook's state once it is in a phase."""

    async def look() -> DeliveryView | None:
        delivery = (await api.get(WebhookView, f"/webhooks/{name}")).delivery
        return delivery if delivery.phase is phase else None

    return await until(look, f"webhook {name} {phase}")


async def present_revision(api: Api) -> str:
    return str((await api.send("GET", f"{BASE}/events")).json()["revision"])


async def vm_events(api: Api, since: str) -> dict[str, Any]:
    """Return the events of VMs after a revision, by id, as ``GET /events`` shows them."""
    found: dict[str, Any] = {}
    while True:
        answer = await api.send("GET", f"{BASE}/events", since=since, kind=VM_EVENTS, limit=500)
        assert answer.status_code == 200, answer.text
        if not (items := answer.json()["items"]):
            return found
        found.update((each["id"], each) for each in items)
        since = items[-1]["id"]


def events_in(requests: Iterable[Request]) -> dict[str, Any]:
    return {event["id"]: event for event in (each.event for each in requests)}


def are_in_order(requests: Iterable[Request]) -> bool:
    """Return whether each object's events have first come in the order of history."""
    seqs: dict[str, list[int]] = {}
    for event in events_in(requests).values():
        seqs.setdefault(event["object"], []).append(event["seq"])
    return all(each == sorted(each) for each in seqs.values())
