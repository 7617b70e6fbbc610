"""Teams from the command line, against a real replica: first user, tenant, limits, keys, logout."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.replica_process import ReplicaProcess
from tests.worlds.integration.cli_teams import Person

pytestmark = pytest.mark.etcd

PASSWORD = "correct horse battery"


def test_team_is_set_up_and_works_from_the_command_line(
    module_replica: ReplicaProcess, tmp_path: Path
) -> None:
    files, url = module_replica.cell.files, module_replica.api_url
    place = ("--endpoint", url, "--ca", str(files.ca_file))
    root, ada = Person(tmp_path / "root"), Person(tmp_path / "ada")
    assert root.does("login", *place, "--token-file", str(files.token_file)) == 0

    twice = (PASSWORD, PASSWORD)
    assert root.does("user", "create", "ada", typed=twice) == 0, root.terminal.stderr
    root.sees("tenant", "create", "web", "--set", "vms=0", "--set", "api-keys=1")
    root.sees("user", "grant", "ada", "tenant-admin", "--in", "web")
    assert root.sees("tenant", "members", "web").splitlines()[1].split()[0] == "ada"

    assert ada.does("login", *place, "--user", "ada", typed=("wrong",)) == 5
    assert ada.does("login", *place, "--user", "ada", typed=(PASSWORD,)) == 0, ada.terminal.stderr
    assert "tenant-admin in web" in ada.sees("whoami")
    assert "command" in ada.sees("me", "sessions")
    vm = ("--vcpus", "1", "--memory", "64MiB", "--kernel", "tiny-kernel", "--no-wait")
    assert ada.does("vm", "create", "shop", *vm) == 7
    assert "0 of 0 VMs" in ada.terminal.stderr
    assert ada.does("node", "ls") == 5
    assert ada.does("--tenant", "default", "vm", "ls") == 3

    ada.sees("service-account", "create", "ci")
    ada.sees("service-account", "grant", "ci", "viewer", "--in", "web")
    everywhere = root.sees("--all-tenants", "service-account", "ls").splitlines()
    assert [line.split()[:2] for line in everywhere] == [["TENANT", "NAME"], ["web", "ci"]]
    key = ("api-key", "create", "deploy", "--service-account", "ci", "--in", "web")
    token = ada.sees(*key, "--scope", "vms:read").strip()
    program = Person(tmp_path, NOVACRON_ENDPOINT=url, NOVACRON_CA=str(files.ca_file))
    program.environ["NOVACRON_TOKEN"] = token
    assert program.sees("vm", "ls", "-o", "name") == ""
    assert program.does("network", "ls") == 5
    key_id = token.split("_")[1]
    ada.sees("api-key", "rm", key_id)
    assert program.does("vm", "ls") == 5

    ada.sees("logout")
    assert ada.does("whoami") == 5
    assert "api_key.delete" in root.sees("--all-tenants", "audit", "ls", "--limit", "5")
    assert "none modified or missing" in root.sees("audit", "verify")
    root.sees("--all-tenants", "audit", "export", str(tmp_path / "audit.jsonl"))
    audited = (tmp_path / "audit.jsonl").read_text()
    assert "user.create" in audited
    assert PASSWORD not in audited
