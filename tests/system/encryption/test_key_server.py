"""A tenant's key in a real Vault: rotated, sealed, revoked, deleted and created again."""

from __future__ import annotations

import base64
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from sdk.views.encryption import TenantKeyView
from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import REPLICA, qemu_pid
from tests.lab.own_network import own_network
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for
from tests.lab.scenarios.encrypted_cell import KEY_PATH, has_key, stored_key, write_marker
from tests.lab.scenarios.key_server import URL, KeyServer, key_server, vault_program

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture
def both(tmp_path: Path) -> Iterator[tuple[CliCluster, KeyServer]]:
    program, _ = vault_program(), download_agent_guest()
    plan = LabPlan(nodes=1, vault=True, guest_agent=True)
    with own_network(), key_server(program, tmp_path) as server, Lab(plan) as lab:
        cluster = CliCluster(lab)
        yield cluster, server
        cluster.api.close()


def restart_leader(cluster: CliCluster) -> None:
    os.kill(cluster.lab.link.pid_of(REPLICA), signal.SIGKILL)
    wait_for(lambda: "ready" in cluster.novacron("node ls", check=False), "the next leader")


def create_key(cluster: CliCluster, vault: KeyServer, token_file: Path) -> None:
    lab, novacron = cluster.lab, cluster.novacron
    create = f"tenant key create default --without-backup --kms {URL} --token-file {token_file}"
    assert "allow_private_sources" in novacron(create, check=False)
    with lab.replicas[0].config_file.open("a") as config:
        config.write("\n[images]\nallow_private_sources = true\n")
    restart_leader(cluster)
    assert "--kms-ca" in novacron(create, check=False)
    novacron(f"{create} --kms-ca {vault.ca}")


def replace_transit_key(vault: KeyServer) -> str:
    """Delete the key and create another of its name; return a backup of the first."""
    vault.call("POST transit/keys/web/config", deletion_allowed=True, exportable=True)
    vault.call("POST transit/keys/web/config", allow_plaintext_backup=True)
    saved = vault.call("GET transit/backup/web")["data"]["backup"]
    vault.call("DELETE transit/keys/web")
    vault.call("POST transit/keys/web")
    return saved


def test_vault_decides_about_starts_and_stops_no_guest(
    both: tuple[CliCluster, KeyServer], tmp_path: Path
) -> None:
    cluster, vault = both
    lab, novacron, token_file = cluster.lab, cluster.novacron, tmp_path / "token"

    def new_token() -> str:
        cluster.secrets.append(token := vault.new_token())
        token_file.write_text(f"{token}\n")
        return token

    def start_waits(state: str, why: str) -> None:
        def is_seen() -> bool:
            kms = cluster.api.client.get_as(TenantKeyView, KEY_PATH).kms
            return (kms.state, kms.holds_starts) == (state, True)

        wait_for(is_seen, f"the key server to be {state}")
        for command in ("stop web", "start web --no-wait"):
            novacron(f"vm {command}")
        wait_for(lambda: why in novacron("vm show web"), "the reason")
        assert why in novacron("doctor", check=False)
        assert qemu_pid(db.node, db.domain) == qemu
        write_marker(db, 1)

    token = new_token()
    create_key(cluster, vault, token_file)
    unwrapped = vault.call("POST transit/decrypt/web", ciphertext=stored_key(lab).server.ciphertext)
    cluster.secrets.append(base64.b64decode(unwrapped["data"]["plaintext"]).decode())
    for name in ("db", "web"):
        novacron(f"vm create {name} --disk root=1 {GUEST_OPTIONS}")
    db = cluster.booted("db")
    qemu = qemu_pid(db.node, db.domain)
    write_marker(cluster.booted("web"), 0)
    expected = cluster.guest("web").checksum()
    assert "last_renewal" in vault.call("GET auth/token/lookup-self", token)["data"]

    vault.call("POST transit/keys/web/rotate")
    novacron("tenant key set default")
    vault.call("POST transit/keys/web/config", min_decryption_version=2)
    assert stored_key(lab).server.ciphertext.startswith("vault:v2:")

    vault.call("POST sys/seal")
    restart_leader(cluster)  # which drops the cache
    start_waits("unreachable", "Vault is sealed")
    assert has_key(db.node)
    vault.unseal()
    assert cluster.booted("web").checksum() == expected

    vault.call("POST auth/token/revoke", token=token)
    start_waits("refused", "permission denied")
    assert not has_key(db.node)
    assert "db" in novacron("tenant key show default")
    new_token()
    novacron(f"tenant key set default --token-file {token_file}")
    assert cluster.booted("web").checksum() == expected

    saved = replace_transit_key(vault)
    start_waits("refused", "status 400")
    before = stored_key(lab).server
    assert "status 400" in novacron("tenant key set default", check=False)
    assert stored_key(lab).server == before
    vault.call("POST transit/restore/web", backup=saved, force=True)
    assert cluster.booted("web").checksum() == expected
    cluster.require_no_leak()
