"""Builds the seed disk of a container VM: the user's settings, for ``guest/init``. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from agent.hypervisor.disk_names import SERIAL_LENGTH_MAX
from shared.derived.vm_properties import ports_of
from shared.errors import HypervisorError
from shared.messages.protocol import Desired
from shared.parts.containers import SETTINGS_BYTES_MAX, ContainerSpec, encode_settings
from shared.records.cloud_init import Seed

# Always the same, since both nodes of a migration must have a disk of one size.
SEED_BYTES = 2 * SETTINGS_BYTES_MAX


def container_seed(desired: Desired, container: ContainerSpec, seed: Seed) -> bytes:
    settings = encode_settings(_settings(desired, container, seed))
    if len(settings) >= SEED_BYTES:
        raise HypervisorError("the container's settings are too large: remove some variables")
    return settings.ljust(SEED_BYTES, b"\0")


def _settings(desired: Desired, container: ContainerSpec, seed: Seed) -> Iterator[tuple[str, str]]:
    disks = {disk.name: disk for disk in desired.spec.disks}
    yield "root", desired.spec.disks[0].name[:SERIAL_LENGTH_MAX]
    yield "hostname", seed.hostname
    for key, words in (("entrypoint", container.entrypoint), ("args", container.args)):
        if words is not None:
            yield "clear", key
            yield from ((key, word) for word in words)
    for key in ("user", "workdir", "stop_signal"):
        if (value := getattr(container, key)) is not None:
            yield key, value
    yield from (("env", f"{name}={value}") for name, value in seed.env.items())
    # A directory is mounted before those inside it.
    for mount in sorted(container.mounts, key=lambda mount: mount.path):
        disk = disks.get(mount.disk)
        is_new = disk is not None and not (disk.volume or disk.source or desired.has_run)
        age = "new" if is_new else "used"
        yield "mount", f"{mount.disk[:SERIAL_LENGTH_MAX]} {age} {mount.path}"
    for port in ports_of(desired.vm_id, desired.spec, desired.ports):
        mtu = "-" if port.ovn is None else port.ovn.mtu
        yield "nic", f"{port.mac} {mtu} {port.address or '-'} {port.gateway or '-'}"
        yield from (("dns", server) for server in port.dns)
