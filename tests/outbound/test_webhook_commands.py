"""A person replays events, rotates a secret and revives a webhook at a real replica."""

from __future__ import annotations

from pathlib import Path

import pytest

from controlplane.features.webhooks.services.state import DeliveryPhase
from tests.integration.replica_api import until
from tests.integration.world import LONG_LEASE, new_world
from tests.outbound.webhook_api import delivery_in
from tests.outbound.webhook_receiver import TAKEN, Receiver, Request, answer
from tests.outbound.webhook_tls import Certificates
from tests.worlds.integration.restore import novacron

pytestmark = [pytest.mark.etcd, pytest.mark.long]


async def test_events_come_again_with_their_ids_and_after_a_410(tmp_path: Path) -> None:
    certificates, cmdb = Certificates(tmp_path), Receiver()

    async def run(words: str, code: int = 0) -> str:
        ran = await novacron(world, *words.split())
        assert (ran.code, "hush" in str(ran)) == (code, False), ran
        return str(ran)

    async def taken(name: str) -> Request:
        """Return a message about a VM, and forget all so far."""

        async def look() -> Request | None:
            return next((each for each in cmdb.taken if each.event["object_name"] == name), None)

        found = await until(look, f"a message about {name}")
        cmdb.taken.clear()
        return found

    async with cmdb.listening(0, certificates.valid):
        alerts = {"hosts": [cmdb.origin], "ca": str(certificates.ca)}
        async with new_world({**LONG_LEASE, "alerts": alerts}) as world:
            await world.api.create("early", power="stopped")
            create = f"webhook create cmdb https://{cmdb.origin}/in?key=hush --kind vm.created"
            assert "--webhook-host" in await run(create, 1)
            assert "whsec_" in await run(f"{create} --cluster")
            await world.api.create("web", power="stopped")
            first = await taken("web")
            assert [each.id for each in cmdb.requests] == [first.id]

            await run("webhook rotate-secret cmdb")
            await run(f"webhook replay cmdb {first.event['id']}")
            again = await taken("web")
            assert (again.id, len(again.headers["webhook-signature"].split())) == (first.id, 2)
            await run("webhook replay cmdb --since 2h")
            await taken("early")

            cmdb.reply = answer(410)
            await world.api.create("late", power="stopped")
            await delivery_in(world.api, "cmdb", DeliveryPhase.GONE)
            assert "gone for" in await run("webhook ls")
            await run("webhook test cmdb", 1)
            cmdb.reply = TAKEN
            await run("webhook test cmdb")
            await taken("late")
