"""Kubeconfig files are read as kubectl reads them, and errors show no credential."""

import base64
import json
import sys

import pytest

from controlplane.cli.kubernetes import kubeconfig
from controlplane.cli.kubernetes.kubeconfig import find_access
from sdk.errors import InvalidArgument

SERVER = "https://127.0.0.1:1/k8s/clusters/c-1"


def write(path, user, **cluster):
    config = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": SERVER} | cluster}],
        "users": [{"name": "u", "user": user}],
    }
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(config))
    return path


def test_first_file_wins_and_a_rotated_token_is_read_again(tmp_path):
    second = write(tmp_path / "second", {"token": "other"})
    first = tmp_path / "a/first"
    first.parent.mkdir()
    first.write_text("users: [{name: u, user: {tokenFile: token}}]\nclusters: null")
    access = find_access(None, "", {"KUBECONFIG": f"{tmp_path}/missing:{first}::{second}"})
    for token in ("one", "two"):
        (tmp_path / "a/token").write_text(f"{token}\n")
        assert (access.server, access.token()) == (SERVER, token)


def test_plugin_gets_its_variables_but_not_the_api_key(tmp_path):
    script = "import json, os; print(json.dumps({'status': {'token': ' '.join(os.environ)}}))"
    plugin = {"apiVersion": "v1", "command": sys.executable, "args": ["-c", script]}
    path = write(tmp_path / "config", {"exec": plugin | {"env": [{"name": "A", "value": "1"}]}})
    names = set(find_access(path, "", {"NOVACRON_TOKEN": "secret"}).token().split())
    assert names & {"A", "KUBERNETES_EXEC_INFO", "NOVACRON_TOKEN"} == {"A", "KUBERNETES_EXEC_INFO"}


def test_service_account_of_a_pod(tmp_path, monkeypatch):
    monkeypatch.setattr(kubeconfig, "SERVICE_ACCOUNT", tmp_path)
    (tmp_path / "token").write_text("of-the-pod")
    (tmp_path / "ca.crt").write_text("")
    access = find_access(None, "", {"HOME": str(tmp_path), "KUBERNETES_SERVICE_HOST": "fd00::1"})
    assert (access.server, access.token()) == ("https://[fd00::1]:443", "of-the-pod")


@pytest.mark.parametrize(
    ("user", "cluster", "parts"),
    [
        (
            {"username": "ada", "password": "SECRET"},
            {"insecure-skip-tls-verify": True, "server": "http://127.0.0.1:1"},
            ("username", "insecure-skip-tls-verify", "https://"),
        ),
        ({"client-certificate": "missing.crt"}, {}, ("missing.crt",)),
        ({"client-certificate-data": base64.b64encode(b"SECRET").decode()}, {}, ("PEM",)),
    ],
)
def test_unusable_file_is_refused_with_every_reason(tmp_path, user, cluster, parts):
    with pytest.raises(InvalidArgument) as refused:
        find_access(write(tmp_path / "config", user, **cluster), "", {})
    assert all(part in str(refused.value) for part in parts), refused.value
    assert "SECRET" not in str(refused.value)


@pytest.mark.parametrize("text", ["", "[1]", "users: {token: SECRET", "contexts: [SECRET]", "\0"])
def test_damaged_file_is_refused(tmp_path, text):
    (tmp_path / "config").write_text(text)
    with pytest.raises(InvalidArgument) as refused:
        find_access(tmp_path / "config", "", {})
    assert "SECRET" not in str(refused.value)
