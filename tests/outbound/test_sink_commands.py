"""An administrator makes sinks with the command, and a real replica sends to real servers."""

import pytest

from tests.integration.world import LONG_LEASE, new_world
from tests.outbound.sink_servers import PASSWORD, USER, Nats, Rsyslog
from tests.outbound.sink_world import wait_for
from tests.worlds.integration.restore import novacron

pytestmark = [pytest.mark.etcd, pytest.mark.long]


async def test_sinks_are_made_tested_replayed_and_deleted(tmp_path):
    rsyslog = Rsyslog(tmp_path / "rsyslog", certificate=True)
    nats = Nats(tmp_path / "nats", (rsyslog.certificate, rsyslog.ca))
    (tmp_path / "password").write_text(f"{PASSWORD}\n")
    login = f"--user {USER} --password-file {tmp_path}/password"
    alerts = {"hosts": [rsyslog.origin, nats.origin], "ca": str(rsyslog.ca)}

    async def run(words, code=0):
        ran = await novacron(world, *words.split())
        print(words, ran)
        assert (ran.code, PASSWORD in str(ran)) == (code, False), ran
        return str(ran)

    async def are_both_working():
        return (await run("sink ls")).count("working") == 2

    def creations():
        return [each for each in rsyslog.entries() if each["kind"] == "vm.created"]

    with rsyslog, nats:
        async with new_world({**LONG_LEASE, "alerts": alerts}) as world:
            await run(f"sink create logs {rsyslog.url}")
            await run(
                f"sink create bus {nats.url} {login} --stream vms --kind vm.* --max-size 2GiB"
            )
            assert "--of-tenant" in await run("sink create bad nats://x --of-tenant nobody", 1)
            await run("sink test logs bus")
            await world.api.create("web", power="stopped")
            await wait_for(creations)
            await wait_for(lambda: nats.events("vms"))
            assert (await nats.events("vms"))[0] == creations()[0]
            await run("sink replay logs --since 1h")
            await wait_for(lambda: len(creations()) == 2)
            assert "at most 2 GiB, 7 days" in await run("sink show bus")
            await wait_for(are_both_working)
            await run(f"audit export {tmp_path}/audit.jsonl")
            nats.kill()
            assert "Connection refused" in await run("sink test bus", 1)
            await run("sink rm logs bus")

    print(*rsyslog.lines("event"), *rsyslog.lines("audit"), sep="\n")
    assert rsyslog.entries("test") == [{"sink": "logs"}]
    link = next(each for each in rsyslog.entries("audit") if each["action"] == "vm.create")["link"]
    assert f'"link":"{link}"' in (tmp_path / "audit.jsonl").read_text()
