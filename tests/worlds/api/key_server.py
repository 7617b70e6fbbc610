"""A model of the transit API of Vault and OpenBao, behind the port for key servers."""

from __future__ import annotations

import json

from controlplane.features.encryption.port import KeyServers, KeyServerUnreachable, ServerAccess

URL = "https://kms.example.net/v1/transit/keys/web"
TOKEN = "hvs.token-of-the-tenant"


class ModelKeyServers(KeyServers):
    """``tokens`` are accepted. ``keys`` has the plaintexts by ciphertext, for each key's URL."""

    def __init__(self) -> None:
        self.tokens = {TOKEN}
        self.keys: dict[str, dict[str, str]] = {}
        self.is_down = self.is_sealed = False
        self.requests: list[tuple[ServerAccess, str]] = []

    async def post(self, access: ServerAccess, path: str, body: bytes) -> tuple[int, bytes]:
        self.requests.append((access, path))
        if self.is_down:
            raise KeyServerUnreachable("kms.example.net does not respond: timed out")
        if self.is_sealed:
            return _error(503, "Vault is sealed")
        if access.token not in self.tokens:
            return _error(403, "permission denied")
        fields = json.loads(body)
        if "/encrypt/" in path:
            ciphertext = f"vault:v1:{len(self.requests)}"
            self.keys.setdefault(access.url, {})[ciphertext] = fields["plaintext"]
            return _data(ciphertext=ciphertext)
        if "/decrypt/" not in path:
            return _data()
        plaintext = self.keys.get(access.url, {}).get(fields["ciphertext"])
        return (
            _error(400, "encryption key not found")
            if plaintext is None
            else _data(plaintext=plaintext)
        )


def _data(**data: str) -> tuple[int, bytes]:
    return 200, json.dumps({"data": data}).encode()


def _error(status: int, text: str) -> tuple[int, bytes]:
    return status, json.dumps({"errors": [text]}).encode()
