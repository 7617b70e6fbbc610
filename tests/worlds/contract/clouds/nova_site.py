"""Runs OpenStack Nova and Glance from PyPI behind a minimal Keystone."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from shared.parts.cloud_instance import Account, CloudNic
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
GLANCE_PORT = 9292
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
_GLANCE_PACKAGES = ("glance==33.0.0", "SQLAlchemy<2.1")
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
    """Run both. Meanwhile this thread, and all that it starts, has no route out."""
    pythons = {"nova": _python("nova", _PACKAGES), "glance": _python("glance", _GLANCE_PACKAGES)}
    with own_network(), tempfile.TemporaryDirectory() as scratch, contextlib.ExitStack() as stack:
        environment = {"TMPDIR": scratch, "OS_NOVA_DISABLE_EVENTLET_PATCHING": "true"}
        quiet = subprocess.DEVNULL
        servers = {}
        for name, port in (("nova", PORT), ("glance", GLANCE_PORT)):
            script = Path(__file__).with_name(f"{name}_server.py")
            command = (pythons[name], "-P", script, str(port), PROJECT)
            servers[port] = stack.enter_context(
                subprocess.Popen(
                    command, env=environment, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet
                )
            )
            stack.callback(servers[port].kill)
        for port, server in servers.items():
            await_port(port, server)
        site = stack.enter_context(openstack_site(_nova_or_glance))
        site.keystone.catalog["image", "one"] = f"http://{site.proxy.host}"
        yield site


def glance(method: str, path: str, body: bytes | dict[str, object] = b"") -> Response:
    """Call Glance past the proxy."""
    is_data = isinstance(body, bytes)
    headers = {"Content-Type": "application/octet-stream" if is_data else "application/json"}
    data = body if is_data else json.dumps(body).encode()
    return forward(GLANCE_PORT, Request(method, f"/v2/images{path}", headers, data))


def _nova_or_glance(request: Request) -> Response:
    """Nova has its own image service in memory, so each snapshot is repeated in Glance, empty."""
    response = forward(GLANCE_PORT if request.path.startswith("/v2/") else PORT, request)
    if request.body.startswith(b'{"createImage"') and response.status == 202:
        asked, server_id = json.loads(request.body)["createImage"], request.path.split("/")[-2]
        image = {"id": json.loads(response.body)["image_id"], "instance_uuid": server_id}
        formats = {"disk_format": "qcow2", "container_format": "bare"}
        glance("POST", "", {"name": asked["name"], **image, **formats, **asked["metadata"]})
    return response


def _python(name: str, packages: tuple[str, ...]) -> Path:
    """Install Nova or Glance, once: a minute, and 400 MB."""
    environment = ROOT / ".cache" / name
    python = environment / "bin" / "python"
    # Nova's tests look for its configuration files beside its package.
    link = environment / "lib" / f"python3.{sys.version_info.minor}" / "site-packages" / "etc"
    if not link.exists():
        subprocess.run((sys.executable, "-m", "venv", "--clear", environment), check=True)
        subprocess.run((python, "-m", "pip", "install", "--quiet", *packages), check=True)
        link.symlink_to("../../../etc")
    return python
