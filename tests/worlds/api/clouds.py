"""Adds a cloud to a ``World``."""

from __future__ import annotations

from controlplane.features.clouds.commands.clouds import CreateCloud
from controlplane.features.clouds.secret import with_key
from shared.records.clouds import Cloud
from tests.worlds.api.world import SYSTEM, World
from tests.worlds.features.clouds import AMAZON, KEY


def add_cloud(world: World) -> dict[str, str]:
    """Return the id of a new cloud with one instance, by its kind."""
    now = world.clock.now()
    cloud = Cloud(
        id=world.ids.new("cloud"),
        name="amazon",
        created_at=now,
        updated_at=now,
        url=AMAZON.url,
        region="eu-central-1",
        account=world.cloud.account,
        key_id="",
        secret=b"",
    )
    world.cloud.add("legacy")
    command = CreateCloud(cloud=with_key(world.context.encryptor, cloud, KEY), by=SYSTEM)
    return {"cloud": world.apply(command)}
