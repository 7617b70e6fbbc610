"""A real replica tells a chat what happens, in both forms."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.integration.replica_api import until
from tests.integration.world import LONG_LEASE, new_world
from tests.outbound.webhook_api import allow
from tests.outbound.webhook_receiver import Receiver, answer
from tests.outbound.webhook_tls import Certificates
from tests.worlds.integration.restore import novacron

pytestmark = [pytest.mark.etcd, pytest.mark.long]


async def test_chats_get_a_test_and_one_line_for_a_new_vm(tmp_path: Path) -> None:
    certificates, chat = Certificates(tmp_path), Receiver(answer(202))
    async with chat.listening(0, certificates.valid):
        alerts = {"hosts": [chat.origin], "ca": str(certificates.ca)}
        async with new_world({**LONG_LEASE, "alerts": alerts}) as world:
            await allow(world.api, chat.origin)
            url = f"https://{chat.origin}/s3cret"
            for words in (
                f"webhook create slack {url}/chat --form chat --kind vm.*",
                f"webhook create teams {url}/teams --form teams --kind vm.* --cluster",
                f"alert route create ops --webhook {url}/alerts --form chat",
                "webhook test slack",
                "alert route test ops",
                "webhook ls",
                "alert route ls",
            ):
                ran = await novacron(world, *words.split())
                assert (ran.code, "s3cret" in str(ran)) == (0, False), ran
            await world.api.create("web", power="stopped")

            async def look() -> bool:
                return len(chat.requests) >= 4

            await until(look, "two tests and two messages")

    got = [(each.path.removeprefix("/s3cret"), json.loads(each.body)) for each in chat.requests]
    assert got[0][1]["text"].startswith("This is a test of the webhook slack")
    assert got[1][1]["text"].startswith("This is a test of the alert route ops")
    line, _, link = dict(got)["/chat"]["text"].rpartition(" ")
    assert line.startswith("VM web was created")
    assert link.endswith("/vms/web?tenant=default")
    card = dict(got)["/teams"]["attachments"][0]["content"]
    assert card["body"][0]["text"].startswith("VM web was created")
    assert card["actions"][0]["url"] == link
    assert not [each for each in chat.requests if "webhook-signature" in each.headers]
