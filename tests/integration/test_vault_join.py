"""A machine joins as a vault with a token, and then a replica's calls reach it."""

from __future__ import annotations

import socket
import stat
from datetime import UTC, datetime
from pathlib import Path

import pytest

from controlplane.features.backups.tls_calls import TlsVaults
from controlplane.services.schemas.node_views import NewJoinTokenView
from shared.messages.vault import ReadStatus, VaultStatus
from shared.records.backups import Vault
from shared.relay.credentials import TlsFiles
from tests.integration.world import World
from tests.vault.vault_process import START_LIMIT_S, start_vault
from tests.worlds.integration.vault_join import command

pytestmark = pytest.mark.etcd


async def test_a_machine_joins_as_a_vault(shared_world: World, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    config = tmp_path / "vault.toml"
    config.write_text(
        f'name = "v7"\naddress = "127.0.0.1"\nlisten = "127.0.0.1:{port}"\n'
        f'state_dir = "{tmp_path / "state"}"\n'
    )
    token = (await shared_world.api.post(NewJoinTokenView, "/join-tokens", {"vault": "v7"})).token
    words = ("join", "--token-file", "-", "--endpoint", shared_world.replica.api_url)
    status, said = await command(config, *words, given=token)
    assert status == 0, said
    assert "v7 has joined" in said
    assert stat.S_IMODE((tmp_path / "state/tls/vault.pem").stat().st_mode) == 0o600
    status, said = await command(config, "doctor")
    assert status == 0, said
    assert "borg" in said

    cell = shared_world.cell
    files = TlsFiles(str(cell.files.ca_file), *map(str, cell.replica_files("r1")))
    calls = TlsVaults(cell.cell, files, (cell.files.root / "agents-ca.crt").read_bytes())
    record = Vault(
        id="vault-1", name="v7", created_at=datetime.now(UTC), address=f"127.0.0.1:{port}"
    )
    process = start_vault(config, port)
    try:
        assert isinstance(await calls(record, ReadStatus()), VaultStatus)
    finally:
        process.terminate()
        process.wait(START_LIMIT_S)
