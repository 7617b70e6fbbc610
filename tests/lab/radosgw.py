"""An S3 server for tests: radosgw on the tests' Ceph, with the bucket settings of the manual.

It listens in Ceph's network namespace, which has no route out: at ``ENDPOINT`` within
``Gateway.entered``, and at ``TLS_ENDPOINT`` also for what is connected to that Ceph. A client
trusts that with ``SSL_CERT_FILE`` set to ``Gateway.certificate``.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
import secrets
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.lab.ceph import ADDRESS, Ceph, shared_ceph
from tests.lab.commands import run
from tests.lab.layout import LabError
from tests.lab.own_network import network_of
from vault.bucket.s3 import S3Bucket

ENDPOINT, TLS_ENDPOINT = "http://127.0.0.1:7480", f"https://{ADDRESS}:7443"
MANUAL = Path(__file__).parents[2] / "docs/off-site.md"


class Key(NamedTuple):
    access_key_id: str
    secret_access_key: str


OWNER_KEY = Key("OWNERKEYOFTHETESTS01", "secret/of+the-owner")
VAULT_KEY = Key("VAULTKEYOFTHETESTS01", "secret/of+the-vault")


def documented(field: str) -> Any:
    """Return the manual's JSON document that has a field."""
    blocks = re.findall(r"```json\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    return next(found for found in map(json.loads, blocks) if field in found)


def xml_of(name: str, value: Any) -> str:
    """Return the XML that the AWS CLI sends for a JSON document."""
    if isinstance(value, list):
        return "".join(xml_of(name.removesuffix("s"), item) for item in value)
    if isinstance(value, dict):
        return f"<{name}>{''.join(xml_of(*item) for item in value.items())}</{name}>"
    return f"<{name}>{value if isinstance(value, str) else json.dumps(value)}</{name}>"


class Gateway:
    """A running radosgw, which ends with its Ceph."""

    def __init__(self, ceph: Ceph) -> None:
        self.ceph, self.certificate = ceph, ceph.root / "radosgw.crt"
        private = f"{ceph.root}/radosgw.key"
        run(
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-nodes", "-subj", "/CN=radosgw", "-keyout", private, "-out", str(self.certificate)),
            *("-addext", f"subjectAltName=IP:{ADDRESS},IP:127.0.0.1"),
        )
        ceph.admin("ceph", "config", "set", "global", "osd_pool_default_pg_num", 1)
        ceph.admin("ceph", "config", "set", "global", "osd_pool_default_pgp_num", 1)
        for user, key in (("owner", OWNER_KEY), ("vault", VAULT_KEY)):
            names = "--uid", user, "--display-name", user, "--access-key", key[0]
            ceph.admin("radosgw-admin", "user", "create", *names, "--secret", key[1])
        ceph.run_among_daemons(
            "radosgw",
            *("--rgw-thread-pool-size", "16", "--rgw-data", str(ceph.root), "--rgw-frontends"),
            "beast endpoint=127.0.0.1:7480 ssl_endpoint=0.0.0.0:7443 tcp_nodelay=1 "
            f"ssl_certificate={self.certificate} ssl_private_key={private}",
        )
        deadline = time.monotonic() + 120
        with self.entered():
            while not _listens():
                if time.monotonic() > deadline:
                    raise LabError("radosgw does not listen")
                time.sleep(0.1)

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Move this thread, and the threads and processes that it starts, to the gateway."""
        return network_of(self.ceph.pid)

    def create_bucket(self, *, protected: bool = True, locked: bool = False) -> str:
        """Return the URL of a prefix in a new bucket, to which ``VAULT_KEY`` has the manual's
        policy. Unless ``protected``, it has no versioning and no lifecycle rule.
        """
        name = f"backups-{secrets.token_hex(4)}"
        url = f"s3://{name}/main"
        lock = {"x-amz-bucket-object-lock-enabled": "true"} if locked else {}
        with self.entered():
            self.bucket(url, OWNER_KEY).client.send("PUT", None, {}, headers=lock)
        self.configure(
            url, "policy", json.dumps(documented("Statement")).replace("acme-backups", name)
        )
        if protected:
            self.configure(
                url, "versioning", xml_of("VersioningConfiguration", documented("Status"))
            )
            self.configure(url, "lifecycle", xml_of("LifecycleConfiguration", documented("Rules")))
        return url

    def configure(self, url: str, setting: str, document: str) -> None:
        """Change a setting of a bucket, as its owner."""
        with self.entered():
            self.bucket(url, OWNER_KEY).client.send("PUT", None, {setting: ""}, document.encode())

    def bucket(self, url: str, key: Key = VAULT_KEY, mib_per_s: int = 0) -> S3Bucket:
        """Return a bucket for use within ``entered``."""
        return S3Bucket(url, ENDPOINT, "", *key, mib_per_s)


@functools.cache
def shared_gateway() -> Gateway:
    """Return this process's gateway, which the first call starts."""
    return Gateway(shared_ceph())


@pytest.fixture
def gateway() -> Iterator[Gateway]:
    """The test runs in the gateway's network namespace."""
    with shared_gateway().entered():
        yield shared_gateway()


def _listens() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", 7480)) == 0
