"""The port through which one replica's process reaches the model of a key server."""

from __future__ import annotations

from controlplane.features.encryption.port import KeyServers, KeyServerUnreachable, ServerAccess
from tests.sim.components.network import Lost, Network
from tests.sim.components.process import Process

HOST = "key-server"
TOKENS = ("hvs.first-token", "hvs.second-token")


class KeyServersOfProcess(KeyServers):
    def __init__(self, network: Network, process: Process, server: KeyServers) -> None:
        self._network = network
        self._process = process
        self._server = server

    async def post(self, access: ServerAccess, path: str, body: bytes) -> tuple[int, bytes]:
        self._process.check()
        try:
            await self._network.passage(self._process.host, HOST)
            response = await self._server.post(access, path, body)
            await self._network.passage(HOST, self._process.host)
        except Lost:
            raise KeyServerUnreachable(f"{HOST} did not answer in time") from None
        finally:
            self._process.check()
        return response
