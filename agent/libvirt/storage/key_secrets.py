"""Gives libvirt the keys of encrypted disks, as ephemeral, private secrets.

libvirt neither stores such a secret nor returns its value, and forgets it at a restart. So a secret
is set again before each use.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Collection, Iterable
from functools import partial

import libvirt
from lxml import etree

from agent.hypervisor.disk_names import KEY_SECRET_PREFIX
from agent.hypervisor.keys import NodeKeys
from agent.libvirt.connection import LibvirtLink
from shared.errors import HypervisorError
from shared.parts.encryption.disk_keys import DesiredKey

log = logging.getLogger("agent.libvirt.keys")

RETRY_PERIOD_S = 5.0
# The node must reach a new leader even while libvirtd hangs.
LIST_LIMIT_S = 2.0
_VOLUME = libvirt.VIR_SECRET_USAGE_TYPE_VOLUME


class LibvirtKeys(NodeKeys):
    def __init__(self, link: LibvirtLink) -> None:
        super().__init__()
        self._link = link
        self._lock = asyncio.Lock()
        self._to_undefine: set[str] = set()
        self._undefining: asyncio.Task[None] | None = None

    async def configure(self, keys: Iterable[DesiredKey], forget: Collection[str]) -> None:
        """Waits for no call to libvirt: the session's other messages follow this one."""
        await super().configure(keys, forget)
        self._to_undefine.update(forget)
        if self._to_undefine and (self._undefining is None or self._undefining.done()):
            self._undefining = asyncio.create_task(self._undefine_all())

    async def held(self) -> dict[str, bytes]:
        """Includes the secrets that an earlier agent has left."""
        left: list[str] = []
        with contextlib.suppress(HypervisorError, TimeoutError):
            async with asyncio.timeout(LIST_LIMIT_S):
                left = await self._link.read(_defined_keys)
        return dict.fromkeys((*left, *self._to_undefine), b"") | await super().held()

    async def offer(self, key: str) -> None:
        """Let libvirt open the files of a key. Raises KeyMissing."""
        async with self._lock:
            passphrase = self.passphrase(key)
            self._to_undefine.discard(key)
            await self._link.read(lambda connection: _define(connection, key, passphrase))

    def close(self) -> None:
        if self._undefining is not None:
            self._undefining.cancel()

    async def _undefine_all(self) -> None:
        while self._to_undefine:
            try:
                async with self._lock:
                    keys = set(self._to_undefine)
                    await self._link.read(partial(_undefine, keys=keys))
                    self._to_undefine -= keys
            except HypervisorError as error:
                log.warning("libvirt may still have a key that was withdrawn: %s", error)
                await asyncio.sleep(RETRY_PERIOD_S)


def _define(connection: libvirt.virConnect, key: str, passphrase: str) -> None:
    usage = KEY_SECRET_PREFIX + key
    try:
        secret = connection.secretLookupByUsage(_VOLUME, usage)
    except libvirt.libvirtError:
        root = etree.Element("secret", ephemeral="yes", private="yes")
        etree.SubElement(etree.SubElement(root, "usage", type="volume"), "volume").text = usage
        secret = connection.secretDefineXML(etree.tostring(root, encoding="unicode"))
    secret.setValue(passphrase.encode())


def _undefine(connection: libvirt.virConnect, keys: Collection[str]) -> None:
    for key, secret in _secrets(connection).items():
        if key in keys:
            secret.undefine()


def _defined_keys(connection: libvirt.virConnect) -> list[str]:
    return list(_secrets(connection))


def _secrets(connection: libvirt.virConnect) -> dict[str, libvirt.virSecret]:
    found = connection.listAllSecrets(libvirt.VIR_CONNECT_LIST_SECRETS_EPHEMERAL)
    return {
        secret.usageID().removeprefix(KEY_SECRET_PREFIX): secret
        for secret in found
        if secret.usageType() == _VOLUME and secret.usageID().startswith(KEY_SECRET_PREFIX)
    }
