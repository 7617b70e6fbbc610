"""Runs OpenStack Nova from PyPI behind a minimal Keystone."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from controlplane.features.clouds.port import Account
from shared.parts.cloud_instance import CloudNic
from tests.lab.own_network import own_network
from tests.source_tree import ROOT
from tests.worlds.contract.clouds.moto_site import await_port
from tests.worlds.contract.clouds.proxy import (
    Handler,
    Request,
    Response,
    as_json,
    fault_proxy,
    forward,
)
from tests.worlds.contract.clouds.site import Offer, Site

PORT, PROJECT, SECRET = 8774, "6f70656e737461636b20342065766572", "the-right-secret"
LOGIN = "POST /v3/auth/tokens"
CLOUDS_YAML = f"""\
clouds:
  openstack:
    auth:
      application_credential_id: "21dced0fd20347869b93710d2b98aae0"
      application_credential_secret: "{SECRET}"
    auth_type: "v3applicationcredential"
"""
# The image and the network are those of Nova's test fixtures.
_OFFER = Offer(
    type="m1.small",
    image="155d900f-4e14-4e4c-a73d-069cbf4541e6",
    nic=CloudNic(network="3cb9bc59-5699-4588-a4b1-b87f96708bc6"),
    unknown_instance="00000000-0000-4000-8000-000000000000",
)
_ENVIRONMENT = ROOT / ".cache" / "nova"
_PACKAGES = (
    *("nova==34.0.0", "openstack-placement", "SQLAlchemy<2.1", "testtools", "ddt", "oslotest"),
    *("wsgi-intercept", "requests-mock", "testresources", "testscenarios"),
)


@dataclass
class Keystone:
    """Issues tokens, and passes on requests that have one. ``catalog``: URLs by type and region."""

    services: Handler
    catalog: dict[tuple[str, str], str] = field(default_factory=dict)
    tokens: set[str] = field(default_factory=set)
    expires_at: str = "2026-01-02T00:00:00.000000Z"

    def __call__(self, request: Request) -> Response:
        denied = as_json(401, {"error": {"code": 401, "message": "Authentication is required."}})
        if request.action != LOGIN:
            is_known = request.headers.get("X-Auth-Token") in self.tokens
            return self.services(request) if is_known else denied
        if (
            json.loads(request.body)["auth"]["identity"]["application_credential"]["secret"]
            != SECRET
        ):
            return denied
        self.tokens.add(token := f"token-{len(self.tokens)}")
        login = {
            "issued_at": "2026-01-01T00:00:00.000000Z",
            "expires_at": self.expires_at,
            "project": {"id": PROJECT},
            "roles": [{"name": "member"}, {"name": "reader"}],
            "catalog": [
                {"type": kind, "endpoints": [{"interface": "public", "region_id": at, "url": url}]}
                for (kind, at), url in self.catalog.items()
            ],
        }
        return as_json(201, {"token": login}, **{"X-Subject-Token": token})


@dataclass(kw_only=True)
class OpenStackSite(Site):
    keystone: Keystone


@contextlib.contextmanager
def openstack_site(services: Handler) -> Iterator[OpenStackSite]:
    with fault_proxy(keystone := Keystone(services)) as proxy:
        keystone.catalog["compute", "one"] = f"http://{proxy.host}/v2.1"
        url = f"://{proxy.host}/v3"
        yield OpenStackSite(
            account=Account(
                url=f"openstack{url}", region="", endpoint=f"http{url}", key=CLOUDS_YAML
            ),
            wrong_key=CLOUDS_YAML.replace(SECRET, "wrong"),
            offer=_OFFER,
            proxy=proxy,
            creating="POST /v2.1/servers",
            listing="GET /v2.1/servers/detail",
            fetching="GET /v2.1/servers/ID",
            throttled=Response(429),
            failed=as_json(503, {"computeFault": {"code": 503, "message": "Try again."}}),
            keystone=keystone,
        )


@contextlib.contextmanager
def nova_site() -> Iterator[OpenStackSite]:
    """Run Nova. Meanwhile this thread, and all that it starts, has no route out."""
    script = Path(__file__).with_name("nova_server.py")
    command = (_nova_python(), "-P", script, str(PORT), PROJECT)
    with own_network(), tempfile.TemporaryDirectory() as scratch, contextlib.ExitStack() as stack:
        environment = {"TMPDIR": scratch, "OS_NOVA_DISABLE_EVENTLET_PATCHING": "true"}
        quiet = subprocess.DEVNULL
        nova = stack.enter_context(
            subprocess.Popen(
                command, env=environment, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet
            )
        )
        stack.callback(nova.kill)
        await_port(PORT, nova)
        yield stack.enter_context(openstack_site(partial(forward, PORT)))


def _nova_python() -> Path:
    """Install Nova, once: a minute, and 400 MB."""
    python = _ENVIRONMENT / "bin" / "python"
    # Nova's tests look for its configuration files beside its package.
    link = _ENVIRONMENT / "lib" / f"python3.{sys.version_info.minor}" / "site-packages" / "etc"
    if not link.exists():
        subprocess.run((sys.executable, "-m", "venv", "--clear", _ENVIRONMENT), check=True)
        subprocess.run((python, "-m", "pip", "install", "--quiet", *_PACKAGES), check=True)
        link.symlink_to("../../../etc")
    return python
