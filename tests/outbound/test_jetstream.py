"""A real nats-server gets each event once, whatever happens to it, its stream or the leader."""

import asyncio
import json
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from nats.js.api import RetentionPolicy

from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.webhooks import jetstream
from controlplane.features.webhooks.reconcilers import outage, stream_sender
from controlplane.features.webhooks.sink_client import open_stream
from controlplane.features.webhooks.sink_messages import AFTER, BATCH_BYTES_MAX, LAST
from controlplane.features.webhooks.sink_port import StreamMoved
from controlplane.features.webhooks.sink_transport import NetworkSinks
from shared.parts.restores import ENTRIES_PER_S, Restored
from shared.records.event_sinks import STREAM_BYTES
from shared.records.webhooks import GAP
from tests.outbound.sink_servers import PAGE, PASSWORD, USER, Nats
from tests.outbound.sink_world import STREAM, Lease, SinkWorld, trouble_of, wait_for
from tests.sim.components.encryptor import PlainEncryptor
from tests.worlds.core.world import BORN

pytestmark = pytest.mark.etcd  # as all tests that need Debian's servers

SUBJECT = f"novacron.events.{STREAM}"


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(outage, "PAUSE_MIN_S", 0.05)
    monkeypatch.setattr(stream_sender, "POLL_S", 0.1)


@pytest.fixture
def nats(tmp_path):
    with Nats(tmp_path, certificate=True) as server:
        yield server


async def seqs_in(nats):
    return [each["seq"] for each in await nats.events(STREAM)]


async def sent(world):
    """Let a new leader send all, and record its position."""
    async with world.leader() as sender:
        await world.caught_up(sender)
        world.note(sender)


async def test_a_bounded_stream_gets_events_in_bounded_messages(nats):
    world = SinkWorld(nats)
    seqs = world.happen(1500) + world.happen(300, text="x" * 4000)
    seqs += world.happen(text="x" * BATCH_BYTES_MAX, small=1)
    await sent(world)

    messages, events = await nats.messages(STREAM), await nats.events(STREAM)
    assert [each["seq"] for each in events] == seqs
    assert (events[-1]["data"], events[-1]["left_out"]) == ({"small": 1}, ["data.text"])
    assert max(len(json.loads(each.data)) for each in messages) == 1000
    assert 0.9 * BATCH_BYTES_MAX < max(len(each.data) for each in messages) <= BATCH_BYTES_MAX
    assert [it.headers[AFTER] for it in messages[1:]] == [it.headers[LAST] for it in messages[:-1]]
    async with nats.streams() as streams:
        config = (await streams.stream_info(STREAM)).config
    assert (config.max_bytes, config.max_age) == (STREAM_BYTES, 7 * 86400)


async def test_the_consumer_of_the_docs_prints_the_events(nats):
    world, printed = SinkWorld(nats, stream="vms"), []
    seqs = world.happen(3, name="web")
    await sent(world)
    names = {"json": json, "print": lambda *words: printed.append(words)}
    exec(PAGE.read_text().partition("```python\n")[2].partition("```")[0], names)
    async with nats.streams() as streams:
        consumer = asyncio.create_task(names["consume"](SimpleNamespace(jetstream=lambda: streams)))
        await wait_for(lambda: printed or consumer.done())
    await consumer

    assert printed == [(seq, "vm.changed", "web") for seq in seqs]


async def test_each_event_is_there_once_after_kills_amid_events(nats):
    world, seqs = SinkWorld(nats), []
    for _ in range(2):  # the second leader finds no recorded position
        async with world.leader() as sender:
            for number in range(12):
                seqs += world.happen(100)
                await asyncio.sleep(0.02)
                if number == 6:
                    await wait_for(lambda: seqs_in(nats))
                    nats.kill()
                    await trouble_of(sender)
                    await asyncio.to_thread(nats.start)
    await sent(world)

    assert await seqs_in(nats) == seqs


async def test_two_leaders_at_once_write_each_event_once(nats):
    world, seqs = SinkWorld(nats), []
    async with world.leader() as one, world.leader() as other:
        for _ in range(10):
            seqs += world.happen(20)
            await asyncio.sleep(0.03)
        await world.caught_up(one)
        await world.caught_up(other)

    assert await seqs_in(nats) == seqs


async def test_a_deposed_leader_adds_nothing_after_its_successor(nats, monkeypatch):
    monkeypatch.setattr(stream_sender, "POLL_S", 60)
    old, new, lease = SinkWorld(nats), SinkWorld(nats), Lease()
    async with old.leader(lease) as deposed:
        old.happen()
        await old.caught_up(deposed)
        lease.is_lost, seqs = True, new.happen(3)
        await sent(new)
        old.happen(5)
        await wait_for(lambda: "cannot confirm that it is the leader" in str(deposed.outage.last))

    assert await seqs_in(nats) == seqs


async def test_only_one_writer_begins_a_new_stream(nats):
    world = SinkWorld(nats)
    async with open_stream(world.wire, PlainEncryptor(), world.sink) as line:
        assert (await line.end()).number == 0
        await line.append(0, {}, b"[]")
        with pytest.raises(StreamMoved):
            await line.append(0, {}, b"[]")


async def test_messages_that_are_lost_with_the_power_are_sent_again(nats):
    world = SinkWorld(nats)
    seqs = world.happen(5)
    async with world.leader() as sender:
        await world.caught_up(sender)
        (block,) = nats.folder.rglob("*.blk")
        await wait_for(lambda: block.stat().st_size)
        on_disk = block.read_bytes()
        seqs += world.happen(5)
        await world.caught_up(sender)
        world.note(sender)
        nats.kill()
        block.write_bytes(on_disk)
        await trouble_of(sender)
        await asyncio.to_thread(nats.start)
        await world.caught_up(sender)

    assert await seqs_in(nats) == seqs


async def test_an_empty_stream_gets_only_new_events_and_a_deleted_one_all(nats):
    world = SinkWorld(nats)
    earlier = world.happen(5)
    await sent(world)
    async with nats.streams() as streams, asyncio.timeout(60):
        await streams.purge_stream(STREAM)
        later = world.happen(5)
        async with world.leader() as sender:
            await world.caught_up(sender)
            assert await seqs_in(nats) == later
            await streams.delete_stream(STREAM)
            await wait_for(lambda: seqs_in(nats))

    assert await seqs_in(nats) == earlier + later


async def test_filters_that_match_nothing_for_weeks_cause_no_gap(nats):
    world = SinkWorld(nats, kinds=("vm.*",), tenants=("red",))
    seqs = world.happen()
    await sent(world)
    world.happen(kind="node.joined")
    await sent(world)
    assert len(await nats.messages(STREAM)) == 1
    world.skipped = timedelta(days=40)
    world.happen(tenant="blue")
    await sent(world)
    world.state.history.clear()
    seqs += world.happen()
    await sent(world)

    assert await seqs_in(nats) == seqs
    assert [each.data for each in await nats.messages(STREAM)][1] == b"[]"


async def test_after_a_restore_the_stream_gets_a_gap_and_goes_on(nats):
    world, restored = SinkWorld(nats), SinkWorld(nats)
    seqs = world.happen(5)
    await sent(world)
    cluster = replace(world.state.cluster(), epoch=2, restored=Restored(backup_at=BORN, at=BORN))
    restored.state.put(cluster, 2)
    restored.state.last_seq = 2 * ENTRIES_PER_S
    seqs += [2 * ENTRIES_PER_S, *restored.happen()]
    await sent(restored)
    async with world.leader() as original:
        assert "newer events than this cluster" in await trouble_of(original)

    assert await seqs_in(nats) == seqs
    assert (await nats.events(STREAM))[-2]["kind"] == GAP


async def test_a_stream_of_somebody_else_is_left_alone(nats):
    world = SinkWorld(nats)
    seqs = world.happen(2)
    await sent(world)
    seqs += world.happen(2)
    for other in (SinkWorld(nats, name="other").leader(), world.leader(cell="abcdef")):
        async with other as sender:
            assert "belongs to another cluster or sink" in await trouble_of(sender)
    async with nats.streams() as streams:
        await streams.publish(SUBJECT, b"hello")
        async with world.leader() as sender:
            assert "message 2 of the stream bus is not NovaCron's" in await trouble_of(sender)
            await streams.delete_msg(STREAM, 2)
            await world.caught_up(sender)

    assert await seqs_in(nats) == seqs


async def test_an_existing_stream_keeps_its_settings_or_is_refused(nats):
    world = SinkWorld(nats)
    seqs = world.happen(100)
    async with nats.streams() as streams:
        await streams.add_stream(name=STREAM, subjects=["x"], retention=RetentionPolicy.INTEREST)
        async with world.leader() as sender:
            why = await trouble_of(sender)
        assert all(each in why for each in ("lacks the subject", "retention", "no size or age"))
        await streams.delete_stream(STREAM)
        await streams.add_stream(
            name=STREAM, subjects=["x", SUBJECT], max_age=600, max_msg_size=4096
        )
        await sent(world)
        await streams.publish("x", b"on another subject")
        seqs += world.happen()
        await sent(world)
        assert (await streams.stream_info(STREAM)).config.max_age == 600

    assert await seqs_in(nats) == seqs


async def test_a_stream_with_a_wildcard_is_used_and_is_the_advice_for_other_sinks(nats):
    world = SinkWorld(nats)
    seqs = world.happen(3)
    async with nats.streams() as streams:
        await streams.add_stream(name=STREAM, subjects=["novacron.>"], max_age=600)
    await sent(world)
    async with SinkWorld(nats, stream="other").leader() as sender:
        assert "that stream's name as --stream" in await trouble_of(sender)
    assert await seqs_in(nats) == seqs


async def test_a_refused_connection_says_what_to_change(nats):
    untrusting = SinkWorld(nats)
    untrusting.wire = NetworkSinks(AlertSettings(hosts=(nats.origin,)))
    for world, why in (
        (SinkWorld(nats, "wrong"), "rejected the credentials of user novacron"),
        (SinkWorld(nats, "", user=""), "requires authentication"),
        (SinkWorld(nats, url=f"nats+tcp://{nats.origin}"), "requires TLS"),
        (SinkWorld(nats, max_bytes=2**50), "insufficient storage"),
        (untrusting, "is not trusted"),
    ):
        async with world.leader() as sender:
            assert why in await trouble_of(sender)
    nats.kill()
    async with SinkWorld(nats).leader() as sender:
        assert "Connection refused" in await trouble_of(sender)


async def test_a_hanging_server_is_given_up_and_leaves_no_task_or_socket(nats, monkeypatch):
    def open_files():
        return len(list(Path("/proc/self/fd").iterdir()))

    world = SinkWorld(nats)
    await sent(world)
    before = len(asyncio.all_tasks()), open_files()
    async with world.leader() as sender:
        world.happen()
        await world.caught_up(sender)
        monkeypatch.setattr(jetstream, "TIME_LIMIT_S", 0.2)
        nats.freeze()
        world.happen(100, text="x" * 4000)
        assert "did not respond" in await trouble_of(sender)
        await asyncio.sleep(0.1)  # it is cancelled while it connects again

    await wait_for(lambda: len(asyncio.all_tasks()) <= before[0])
    await wait_for(lambda: open_files() <= before[1])


def allowing(*subjects):
    rights = f'publish: {json.dumps(subjects)}, subscribe: "_INBOX.>"'
    user = f'user: {USER}, password: "{PASSWORD}", permissions: {{ {rights} }}'
    return f"authorization {{ timeout: 30, users: [{{ {user} }}] }}"


async def test_a_server_that_lacks_something_says_what(tmp_path):
    server = Nats(tmp_path)
    server.settings = allowing(">")
    with server:
        async with SinkWorld(server, url=f"nats://{server.origin}").leader() as sender:
            assert "does not offer TLS" in await trouble_of(sender)
        async with SinkWorld(server).leader() as sender:
            assert "has no JetStream" in await trouble_of(sender)
    world, jetstream = SinkWorld(server), f'jetstream {{ store_dir: "{tmp_path}" }}\n'
    world.sink = replace(world.sink, max_bytes=2**20)
    world.happen()
    server.settings = jetstream + allowing("$JS.API.STREAM.>")
    with server:
        async with world.leader() as sender:
            assert "denies the user novacron access to a subject" in await trouble_of(sender)
    server.settings = jetstream + allowing("$JS.API.STREAM.>", SUBJECT)  # as the docs say
    with server:
        await sent(world)
