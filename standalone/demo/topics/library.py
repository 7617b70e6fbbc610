"""Adds images, flavors, templates and an SSH key."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.simulated_node import SHARED_POOL

# With their catalog entries, whose publishers are simulated.
IMAGES = {"debian-13": "debian-13", "ubuntu-2404": "ubuntu-24.04", "rocky-10": "rocky-10"}
# vCPUs, memory in GiB, and root disk in GiB.
FLAVORS = {
    "micro": (1, 2, 10),
    "small": (2, 4, 20),
    "medium": (2, 8, 40),
    "large": (4, 16, 80),
    "xlarge": (8, 32, 160),
}
# Flavor, image, network, role and description.
TEMPLATES = {
    "tiny": ("micro", "debian-13", "office", "app", "Smallest Debian VM, for tests"),
    "web-server": ("small", "debian-13", "dmz", "web", "Debian web server in the DMZ"),
    "database": ("large", "rocky-10", "office", "db", "Rocky Linux database server"),
}


async def _create(builder: Builder) -> None:
    for name, entry in IMAGES.items():
        await builder.post("/images", name=name, catalog=entry)
    await builder.finish_operations()
    for name, (vcpus, memory_gib, root_gib) in FLAVORS.items():
        await builder.post(
            "/flavors", name=name, vcpus=vcpus, memory_mib=memory_gib * 1024, root_gib=root_gib
        )
    for name, (flavor, image, network, role, description) in TEMPLATES.items():
        spec = {
            "disks": [{"name": "root", "pool": SHARED_POOL, "source": {"image": image}}],
            "nics": [{"network": network}],
        }
        labels = {"role": role}
        await builder.post(
            "/templates",
            name=name,
            description=description,
            flavor=flavor,
            labels=labels,
            spec=spec,
        )
    key = Ed25519PrivateKey.generate().public_key()
    public_key = key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    await builder.post("/ssh-keys", name="operations", public_key=public_key)


STEPS = (Step(HISTORY_DAYS, _create),)
