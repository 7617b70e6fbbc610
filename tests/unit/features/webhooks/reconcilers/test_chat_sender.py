"""A chat gets one message for all that has happened, whatever it does meanwhile."""

import asyncio

import pytest

from shared.records.webhooks import Backlog
from tests.worlds.features.chat_sender import Chat
from tests.worlds.features.webhook_sender import AWAY, status

pytestmark = pytest.mark.virtual_clock


async def test_what_happens_within_ten_seconds_is_one_message():
    chat = Chat()
    async with chat.leader():
        chat.vm("created", "web")
        chat.vm("created", "theirs", tenant="blue")
        await asyncio.sleep(9)
        chat.vm("running", "web")
        await asyncio.sleep(4)
        chat.vm("stopped", "web")
        await asyncio.sleep(60)

    assert chat.taken == ["VM web was created and is running", "VM web stopped"]
    assert chat.is_at_end()


@pytest.mark.parametrize(("tenant", "end"), [("red", "was placed"), ("", "was placed on n1")])
async def test_only_a_chat_of_the_cluster_learns_of_nodes(tenant, end):
    chat = Chat(tenant)
    chat.vm("placed", "web", node=chat.join("n1"), node_name="n1")
    async with chat.leader():
        await asyncio.sleep(15)

    (text,) = chat.taken
    assert text.endswith(f"VM web {end}")


@pytest.mark.parametrize("failure", [AWAY, status(500), status(400)], ids=["away", "500", "400"])
async def test_an_outage_and_a_new_leader_end_in_one_message_with_all(failure):
    chat = Chat()
    chat.answer = lambda text: failure
    chat.vm("created", *(f"vm-{number}" for number in range(1100)))
    async with chat.leader():
        await asyncio.sleep(100)
    assert chat.backlog.trouble.why == str(failure)
    async with chat.leader():
        await asyncio.sleep(100)
        chat.vm("crashed", "db")
        chat.answer = lambda text: None
        await asyncio.sleep(100)

    (text,) = chat.taken
    assert text.startswith("1,101 events")
    assert text.endswith("VM crashed (1), VM created (1,100). VM db crashed")
    assert (chat.is_at_end(), chat.state.count(Backlog)) == (True, 0)


@pytest.mark.parametrize("code", [400, 403, 500])
async def test_a_message_that_is_refused_for_its_content_arrives_as_counts(code):
    chat = Chat()
    chat.answer = lambda text: status(code) if "DROP" in text else None
    chat.vm("crashed", "web", detail="DROP TABLE")
    async with chat.leader():
        await asyncio.sleep(30)
        chat.vm("running", "web")
        await asyncio.sleep(15)

    assert [each.rpartition("UTC: ")[2] for each in chat.taken] == [
        "VM crashed (1)",
        "VM web is running",
    ]


@pytest.mark.parametrize(
    ("failure", "asked"), [(status(429, pause_s=100), 2), (status(410, is_gone=True), 1)]
)
async def test_a_chat_is_left_alone_when_it_asks_for_that(failure, asked):
    chat = Chat()
    chat.answer = lambda text: failure
    chat.vm("created", "web")
    async with chat.leader():
        await asyncio.sleep(200)

    assert (len(chat.asked), chat.is_at_end()) == (asked, False)
