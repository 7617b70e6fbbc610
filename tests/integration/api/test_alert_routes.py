"""A real replica sends to the receivers that its configuration file names."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.world import new_world
from tests.worlds.features.alerting.receivers import certificates, hook, mailbox

pytestmark = pytest.mark.etcd

ROUTES = "/api/v1/alert-routes"


async def test_mails_and_webhooks_leave_a_replica(tmp_path: Path) -> None:
    tls, ca = certificates()
    (tmp_path / "ca.pem").write_bytes(ca)
    (tmp_path / "password").write_text("s3cret\n")
    login = ("novacron", "s3cret")
    async with hook(tls=tls) as webhook, mailbox(tls=tls, login=login) as mail:
        alerts = {
            "hosts": [webhook.origin],
            "ca": str(tmp_path / "ca.pem"),
            "mail": {
                "server": mail.address,
                "sender": "novacron@example.com",
                "user": "novacron",
                "password_file": str(tmp_path / "password"),
            },
        }
        async with new_world({"alerts": alerts}) as world:
            for body in (
                {"name": "pager", "webhook": f"https://{webhook.origin}/in"},
                {"name": "ops", "mail": ["ada@example.com"]},
            ):
                created = await world.api.send("POST", ROUTES, body)
                assert created.status_code == 201, created.text
                tested = await world.api.send("POST", f"{ROUTES}/{body['name']}/actions/test", {})
                assert tested.status_code == 200, tested.text
            elsewhere = {"name": "other", "webhook": "https://hooks.example.com/in"}
            refused = await world.api.send("POST", ROUTES, elsewhere)
            assert "hooks.example.com" in refused.json()["errors"][0]["message"]
    assert [posted.path for posted in webhook.posted] == ["/in"]
    ((recipients, received),) = mail.mails
    assert recipients == ["ada@example.com"]
    assert received["Subject"] == "[NovaCron] test of alert route ops"
