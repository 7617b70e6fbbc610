"""People hear of a lost node from the leader, and of a lost leader from every replica."""

from __future__ import annotations

import asyncio
import random

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.features.alerts.services.alert_routes import (
    NewAlertRoute,
    create_alert_route,
    send_test_message,
)
from controlplane.services.cluster.settings import change_settings
from shared.parts.cluster.settings import ProxyPatch
from shared.records.alerts import alert_id
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.process import adopt_by_context
from tests.sim.virtual_loop import run_virtual
from tests.worlds.features.alerting.receivers import HandReceivers

SETTINGS = ClusterSettings(replicas=3, members=3, nodes=2)
OPS = NewAlertRoute(name="ops", mail=("ada@example.com",))
PUBLIC_URL = "https://cloud.example.com"
ONE_NAME = SettingsPatch(proxy=ProxyPatch(public_url=PUBLIC_URL))


def test_a_lost_node_and_a_lost_leader_reach_people() -> None:
    receivers = HandReceivers()

    async def main() -> None:
        cluster = SimCluster(SETTINGS, random.Random(1))
        cluster.receivers = receivers
        await cluster.start()
        await cluster.until_ready()
        await create_alert_route(cluster.context(), ADMIN, OPS)
        await change_settings(cluster.context(), ADMIN, ONE_NAME)
        await send_test_message(cluster.context(), ADMIN, OPS.name)
        receivers.taken.clear()
        await asyncio.sleep(300)
        assert receivers.taken == [], "all is well"

        cell = cluster.bootstrap.cluster.cell
        silent = alert_id(cell, "node_silent", {"node": "node-1"})
        cluster.nodes["node-1"].lose_power()
        # The rule's two minutes, a look at the figures, and the time in which alerts are gathered.
        await asyncio.sleep(120 + 15 + 30)
        assert receivers.taken == [("ops", [silent])]
        cluster.nodes["node-1"].boot()
        await asyncio.sleep(120)
        assert receivers.taken == [("ops", [silent])] * 2, "it is over"

        receivers.taken.clear()
        receivers.tries.clear()
        for member in range(SETTINGS.members):
            cluster.etcd.crash(member)
        await asyncio.sleep(180)
        nobody = ("ops", [alert_id(cell, "no_leader", {})])
        assert receivers.taken == [nobody] * 3
        for member in range(SETTINGS.members):
            cluster.etcd.restart(member)
        await asyncio.sleep(120)
        assert receivers.taken == [nobody] * 6
        ids = [message for _, _, message in receivers.tries]
        assert len(set(ids[:3])) == len(set(ids[3:])) == 1, "receivers see each message once"
        assert receivers.consoles == {PUBLIC_URL}, "whoever sends, links have the public URL"
        await cluster.stop()

    run_virtual(main(), adopt_by_context)
