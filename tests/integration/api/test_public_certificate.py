"""Tests the public certificate with real replicas and Pebble, in a network without a route out."""

from __future__ import annotations

import hashlib
import json
import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
import tomli_w

from shared.transport import client_tls
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.api.pebble import DIRECTORY, running_pebble
from tests.integration.replica_process import ROOT, Cell, ReplicaProcess
from tests.lab.own_network import own_network
from tests.worlds.features.certificates import HOST, Issued

pytestmark = [pytest.mark.etcd, pytest.mark.lab]

ADDRESSES = {"r1": "127.0.0.1", "r2": "127.0.0.2", "r3": "127.0.0.3"}
URL = f"https://{HOST}:8443"
OTHER_HOST = "other.example.test"
ISSUED, ORDERED = "Issued certificate serial", "Added order"
ANSIBLE_REQUEST = (
    "import runpy, sys; api = runpy.run_path('ansible/plugins/module_utils/api.py'); "
    "api['_open'](sys.argv[1] + '/healthz', sys.argv[2])"
)


def wait_for(is_done):
    deadline_s = time.monotonic() + 90
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def listens(address, port):
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def served(address, ca, name=HOST):
    """Return the fingerprint of the certificate, verified for a name."""
    with (
        socket.create_connection((address, 8443)) as plain,
        client_tls.trusting(ca_pem=ca).wrap_socket(plain, server_hostname=name) as link,
    ):
        return hashlib.sha256(link.getpeercert(binary_form=True)).hexdigest()


class Site:
    """Replicas at their own addresses. The name of r1 is also the public one."""

    def __init__(self, stack, folder):
        self.stack, self.folder, self.replicas = stack, folder, {}
        self.cell = stack.enter_context(Cell(stack.enter_context(EtcdCluster()).endpoints))
        (folder / "hosts").write_text(f"127.0.0.1 localhost {HOST} {OTHER_HOST}\n")
        self.system_cas = folder / "system.crt"
        self.pinned = f"--ca {self.cell.files.ca_file}"

    def start(self, *names):
        hosts = {name: HOST if name == "r1" else ADDRESSES[name] for name in names}
        for name, host in hosts.items():
            self.cell.files.add_replica(name, host)
            api = {"listen": f"{ADDRESSES[name]}:8443", "advertise": f"https://{host}:8443"}
            self.replicas[name] = replica = ReplicaProcess(self.cell, name, {"api": api})
            self.stack.callback(replica.end)
            replica.start()
        wait_for(lambda: all(listens(ADDRESSES[name], 8443) for name in names))
        endpoints = " ".join(f"--endpoint https://{host}:8443" for host in hosts.values())
        wait_for(lambda: "logged in" in self.login(f"{endpoints} {self.pinned}", None))
        self.cli(f"cluster settings --public-url {URL}")

    def python(self, *words, status=0):
        """Run Python with the site's host names and system CAs."""
        mount = f'mount --bind {self.folder}/hosts /etc/hosts && exec "$@"'
        environment = {"HOME": self.folder, "SSL_CERT_FILE": self.system_cas}
        done = subprocess.run(
            ("unshare", "--mount", "sh", "-c", mount, "sh", sys.executable, *words),
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], **environment},
            input="",
            capture_output=True,
            text=True,
            check=False,
        )
        assert status in (None, done.returncode), done.stderr
        return done.stdout if status == 0 else done.stdout + done.stderr

    def cli(self, line, status=0):
        return self.python("-m", "controlplane.cli.main", *line.split(), status=status)

    def login(self, options, status=0):
        return self.cli(f"login --token-file {self.cell.files.token_file} {options}", status)

    def certificate(self, line="show"):
        return json.loads(self.cli(f"cluster certificate {line} -o json"))

    def pebble(self, lifetime_s=86400, reuse_percent=0):
        """Return Pebble, and the command that orders from it."""
        pebble = self.stack.enter_context(running_pebble(self.folder, lifetime_s, reuse_percent))
        wait_for(lambda: all(listens("127.0.0.1", port) for port in (14000, 15000, 8055)))
        self.system_cas.write_text(pebble.root())
        options = f"--email ops@{HOST} --directory {DIRECTORY} --directory-ca {pebble.ca_file}"
        return pebble, f"set --yes --acme --agree-tos {options}"


@pytest.fixture
def site(tmp_path):
    with own_network(), ExitStack() as stack:
        yield Site(stack, tmp_path)


@pytest.mark.long
def test_issue_and_renewal_survive_the_leader(site):
    pebble, order = site.pebble()
    site.start(*ADDRESSES)
    # The first leader dies during the validation, the second before it fetches the certificate.
    for count, (line, moment) in enumerate(((order, "Pulled a task"), ("renew", ISSUED)), start=1):
        leader = site.cli("cluster leader -o name").strip()
        follower = ADDRESSES["r3" if leader == "r2" else "r2"]
        pebble.resolve_to(follower)
        site.login(f"--endpoint https://{follower}:8443 {site.pinned}")
        fetched = pebble.count("POST /certZ/")
        site.certificate(f"{line} --no-wait")
        wait_for(lambda moment=moment, count=count: pebble.count(moment) == count)
        site.replicas[leader].kill()
        assert pebble.count("POST /certZ/") == fetched
        wait_for(lambda: site.certificate()["acme"]["due_at"])
        site.replicas[leader].start()
        wait_for(lambda leader=leader: listens(ADDRESSES[leader], 80))
        view = site.certificate()
        assert view["acme"]["error"] == ""
        assert (pebble.count(ORDERED), pebble.count(ISSUED)) == (count, count)
        for address in ADDRESSES.values():
            assert served(address, pebble.root()) == view["issued"]["fingerprint"]


def test_a_failed_order_names_its_cause_and_is_repeated(site):
    pebble, order = site.pebble()
    site.start("r1")
    untrusted = order.partition("--directory-ca")[0]
    with socket.socket() as other_program:
        other_program.bind(("127.0.0.1", 80))
        assert "--directory-ca" in site.cli(f"cluster certificate {untrusted}", 1)
        failure = site.cli(f"cluster certificate {order}", 1)
        assert "could not validate" in failure
        assert "cannot listen on port 80" in failure
    view = site.certificate("renew")
    assert served("127.0.0.1", pebble.root()) == view["issued"]["fingerprint"]
    assert site.certificate(order) == view, "the same settings order nothing"
    site.cli("cluster certificate rm --yes")
    wait_for(lambda: not listens("127.0.0.1", 80))
    assert served("127.0.0.1", site.cell.files.ca_file.read_text())


def test_clients_of_the_clusters_ca_work_under_the_public_name(site):
    site.start("r1")
    root = Issued("Root CA")
    middle = Issued("Issuing CA", root)
    leaf, file = Issued("*.example.test", middle, days=5), site.folder / "all.pem"
    file.write_text(middle.pem + leaf.key_pem + leaf.pem)
    site.system_cas.write_text(root.pem)
    upload = f"set --cert {file} --key {file}"
    assert "log in again" in site.cli(f"cluster certificate {upload}", 2)
    no_key = f"cluster certificate set --yes --cert {file} --key {site.system_cas}"
    assert "correct --key" in site.cli(no_key, None)
    view = site.certificate(f"{upload} --yes")
    assert served("127.0.0.1", root.pem) == view["issued"]["fingerprint"]
    assert not listens("127.0.0.1", 80)
    for name in ("127.0.0.1", "localhost", "r1"):
        assert served("127.0.0.1", site.cell.files.ca_file.read_text(), name)

    findings = site.cli("doctor -o json", None)
    assert "api_port" in findings
    assert "certificate_expire" not in findings
    token, config = site.folder / "token", site.folder / "vault.toml"
    token.write_text(site.cli("backup vault join-token v1"))
    config.write_text(tomli_w.dumps({"name": "v1", "address": HOST, "state_dir": str(site.folder)}))
    site.python(*f"-m vault --config {config} join --endpoint {URL} --token-file {token}".split())
    site.python("-c", ANSIBLE_REQUEST, URL, site.cell.files.ca_file)

    other = f"https://{OTHER_HOST}:8443"
    site.cli(f"cluster settings --public-url {other}")
    assert "again without --ca" in site.login(f"--endpoint {other} {site.pinned}", None)
    site.login(f"--endpoint {other}")
    refusal = site.python("-c", ANSIBLE_REQUEST, other, site.cell.files.ca_file, status=1)
    assert f"not for {OTHER_HOST}" in refusal


@pytest.mark.long
def test_a_restored_cluster_renews_a_short_lived_certificate(site):
    pebble, order = site.pebble(lifetime_s=75, reuse_percent=100)
    site.start("r1")
    first, replica = site.certificate(order)["issued"], site.replicas["r1"]
    site.login(f"--endpoint {URL}")
    site.cli(f"cluster backup {site.folder}/backup")
    replica.terminate()
    (empty,) = site.stack.enter_context(EtcdCluster()).endpoints
    config = replica.config_file
    config.write_text(config.read_text().replace(site.cell.etcd[0], empty))
    site.cli(f"cluster restore {site.folder}/backup --config {config} --yes")
    replica.start()
    wait_for(lambda: listens("127.0.0.1", 80))
    assert served("127.0.0.1", pebble.root()) == first["fingerprint"]
    wait_for(lambda: pebble.count(ISSUED) == 2)
    wait_for(lambda: site.certificate()["issued"] != first)
    assert pebble.count("accounts in memory") == 1
