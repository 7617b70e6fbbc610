"""Tests answers that are made from records by the names of their fields."""

from __future__ import annotations

from msgspec import Struct

from controlplane.services.schemas.record_views import view_from
from shared.records.templates import Template
from tests.worlds.api.world import BORN, World


class KeyRecord(Struct):
    name: str = "deploy"
    token: str = "stored-hash"


class KeyView(Struct, kw_only=True):
    name: str
    token: str | None = None


async def test_record_beyond_present_limits_is_shown() -> None:
    world, labels = World(), {"Not A Name": "any value!"}
    template = Template(id="template-1", name="web", created_at=BORN, labels=labels)
    world.state.put(template, world.state.revision + 1)
    async with world.client() as client:
        answer = await client.get("/api/v1/templates/template-1")
    assert answer.status_code == 200, answer.text
    assert answer.json()["labels"] == labels


def test_field_with_a_default_is_not_copied_from_the_record() -> None:
    assert view_from(KeyView, KeyRecord()) == KeyView(name="deploy")
    assert view_from(KeyView, KeyRecord(), token="once").token == "once"
