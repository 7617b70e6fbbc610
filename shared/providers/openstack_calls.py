"""Logs in at Keystone, finds the other services of OpenStack, and makes calls to them."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any
from urllib.parse import quote

from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import Account
from shared.providers.accounts import credentials_of
from shared.providers.openstack_versions import (
    is_version,
    offered_versions,
    split_url,
)
from shared.providers.transport import (
    Reply,
    Transport,
    check_account,
    public_message,
)

Json = dict[str, Any]

_HEADERS = {"Accept": "application/json", "Content-Type": "application/json"}
# The first microversion (Pike) in which a server includes its flavor's name and size.
MICROVERSION = "2.47"
_NOVA_VERSION = {"OpenStack-API-Version": f"compute {MICROVERSION}"}
COMPUTE, VOLUMES, NETWORK, IMAGES = "compute", "block-storage", "network", "image"
_VERSIONS = {COMPUTE: "v2.1", VOLUMES: "v3"}
# Cinder's types in a catalog; of several, the last one counts.
_VOLUME_SERVICES = ("volume", "volumev2", VOLUMES, "volumev3")
# A token is replaced this long before it expires.
TOKEN_MARGIN_S = 120


class Refusal(CloudRefused):
    def __init__(self, status: int, fault: str, message: str) -> None:
        super().__init__(public_message(fault, message))
        self.status = status
        # Nova and Cinder also answer 404 for an unknown path; that message has no id.
        self.not_found = message if (status, fault) == (404, "itemNotFound") else ""


class OpenStackCalls:
    def __init__(self, account: Account, transport: Transport) -> None:
        self._account, self._transport = account, transport
        self._key = credentials_of("openstack", account.key)
        self._token, self._expires_s = "", 0.0
        self._login: Json = {}
        self._urls: dict[str, str] = {}
        self._region = account.region

    def check_service(self, service: str) -> None:
        """Log in; raise CloudRefused unless a service exists, and its host may be called."""
        self._ensure_token()
        self._url(service)

    def stream(
        self,
        path: str,
        *,
        sink: Callable[[bytes], None] | None = None,
        body: Iterable[bytes] | None = None,
        length: int = 0,
    ) -> Reply:
        """Download an image's data to ``sink``, or upload ``length`` bytes from ``body``."""
        # A new token lasts longest, and a body cannot be sent again after a 401.
        self._log_in()
        headers = {"Accept": "application/json", "X-Auth-Token": self._token}
        if body is not None:
            headers |= {"Content-Type": "application/octet-stream", "Content-Length": str(length)}
        method, url = "GET" if body is None else "PUT", self._url(IMAGES) + path
        return self._transport.send(method, url, headers, body, body is not None, sink=sink)

    def _list(self, path: str, key: str, service: str = COMPUTE) -> list[Json]:
        """Read pages until one has nothing new.

        Links are not used: Nova omits them, and shortens pages, while servers are being built, and
        behind a proxy they name internal hosts.
        """
        items: dict[str, Json] = {}
        query = ""
        while True:
            page = self.call("GET", path + query, service=service)[key]
            if all(item["id"] in items for item in page):
                return list(items.values())
            items |= {item["id"]: item for item in page}
            query = f"{'&' if '?' in path else '?'}marker={quote(page[-1]['id'], safe='')}"

    def get(self, kind: str, wanted: str, service: str = COMPUTE) -> Json | None:
        answer = self._by_id("GET", kind, wanted, service)
        if answer is not None and answer[kind]["id"] != wanted:
            raise CloudUnreachable(f"the provider was asked for {wanted}, and described another")
        return None if answer is None else answer[kind]

    def _by_id(self, method: str, kind: str, wanted: str, service: str) -> Json | None:
        try:
            return self.call(method, f"/{kind}s/{wanted}", service=service)
        except Refusal as error:
            if wanted in error.not_found:
                return None
            raise

    def call(
        self, method: str, path: str, body: Json | None = None, service: str = COMPUTE
    ) -> Json:
        return parsed(self._send(method, path, body, service), method)

    def _send(self, method: str, path: str, body: Json | None, service: str) -> Reply:
        is_cached = self._ensure_token()
        headers = _HEADERS | {"X-Auth-Token": self._token}
        headers |= _NOVA_VERSION if service == COMPUTE else {}
        data = None if body is None else json.dumps(body).encode()
        reply = self._transport.send(
            method, self._url(service) + path, headers, data, method != "GET"
        )
        if reply.status != 401:
            return reply
        self._token = ""
        if not is_cached:
            raise CloudNotAsked(f"the {service} service does not accept the token of the login")
        # The token was revoked, and nothing was done.
        return self._send(method, path, body, service)

    def _ensure_token(self) -> bool:
        """Log in if that is needed; return whether the token is an earlier one."""
        is_cached = bool(self._token) and self._transport.clock.boottime_s() < self._expires_s
        if not is_cached:
            self._log_in()
        return is_cached

    def _log_in(self) -> None:
        self._token = ""
        url = self._account.endpoint or self._account.url.replace("openstack:", "https:", 1)
        credential = {"id": self._key.id, "secret": self._key.secret}
        identity = {"methods": ["application_credential"], "application_credential": credential}
        body = json.dumps({"auth": {"identity": identity}}).encode()
        url = url.removesuffix("/v3") + "/v3/auth/tokens"
        reply = self._transport.send("POST", url, _HEADERS, body, False)
        try:
            login = parsed(reply, "POST")["token"]
        except Refusal as error:
            reason = str(error).replace(self._key.secret, "…")
            raise CloudNotAsked(f"the login failed: {reason}") from None
        check_account(self._account.id, login["project"]["id"])
        self._login, self._urls = login, {}
        regions = sorted(self._endpoints(COMPUTE))
        if not self._region and len(regions) == 1:
            self._region = regions[0]
        if self._region not in regions:
            raise CloudNotAsked(
                f"the region must be one with a compute service: {', '.join(regions) or 'none has'}"
            )
        # Both times are the provider's, so the clocks need not agree.
        issued, expires = (datetime.fromisoformat(login[k]) for k in ("issued_at", "expires_at"))
        lifetime_s = (expires - issued).total_seconds() - TOKEN_MARGIN_S
        self._expires_s = self._transport.clock.boottime_s() + lifetime_s
        self._token = reply.headers["x-subject-token"]

    def _endpoints(self, service: str) -> dict[str, str]:
        """Return the public URLs of a service by region."""
        names = _VOLUME_SERVICES if service == VOLUMES else (service,)
        return {
            endpoint.get("region_id") or endpoint.get("region") or "": endpoint["url"].rstrip("/")
            for name in names
            for entry in self._login.get("catalog", ())
            if entry["type"] == name
            for endpoint in entry["endpoints"]
            if endpoint["interface"] == "public"
        }

    def _url(self, service: str) -> str:
        """Return a service's URL. Only a problem with Nova's concerns all calls."""
        if (url := self._endpoints(service).get(self._region)) is None:
            raise CloudRefused(f"the provider has no {service} service in {self._region}")
        if service != COMPUTE:
            try:
                self._transport.check(url)
            except CloudNotAsked as error:
                raise CloudRefused(str(error)) from None
        if service == NETWORK:
            return url.removesuffix("/v2.0")
        if service == IMAGES:
            return f"{split_url(url, self._login['project']['id']).root}/v2"
        if service not in self._urls:
            self._urls[service] = self._discover(service, url)
        return self._urls[service]

    def _discover(self, service: str, url: str) -> str:
        """Return the URL of the version that is needed, at the host that the catalog names."""
        wanted, project_id = _VERSIONS[service], self._login["project"]["id"]
        given = split_url(url, project_id)
        if is_version(given.version, wanted):
            return url
        headers = _HEADERS | {"X-Auth-Token": self._token}
        root = f"{given.root}/"
        reply = self._transport.send("GET", root, headers, None, False, takes_choices=True)
        if reply.status >= 500 or reply.status == 408:
            raise CloudUnreachable(f"the {service} service lists no versions (HTTP {reply.status})")
        offered = offered_versions(reply.body)
        if offered is None and not given.version:
            return url  # A proxy may serve one version under any path.
        if not any(is_version(name, wanted) for name in offered or ()):
            failure = CloudNotAsked if service == COMPUTE else CloudRefused
            raise failure(
                f"the {service} service does not offer version {wanted[1:]} of its API: ask the "
                "provider to add it to the catalog"
            )
        # Before Yoga, Cinder needs the project in the path.
        project = given.project or (f"/{project_id}" if service == VOLUMES else "")
        return f"{root}{wanted}{project}"


def parsed(reply: Reply, method: str) -> Json:
    """Return the body of a success, or raise the error. Pages of proxies prove nothing."""
    is_accepted = reply.status in (202, 204) and method != "GET"
    # Cinder confirms the deletion of metadata with an empty 200.
    is_deleted = (method, reply.status, reply.body) == ("DELETE", 200, b"")
    if (is_accepted or is_deleted) and not reply.body.startswith(b"{"):
        return {}
    try:
        document = dict(json.loads(reply.body))
        if 200 <= reply.status < 300:
            return document
        if "title" in document:  # Glance's message is a fragment of HTML.
            name = "itemNotFound" if reply.status == 404 else str(document["title"])
            message = str(document["message"]).replace("<br />", " ")
        else:  # The others wrap their error in one key, such as itemNotFound or NeutronError.
            ((name, fault),) = document.items()
            message = str(fault["message"])
    except (ValueError, TypeError, KeyError):
        raise CloudUnreachable(f"the answer (HTTP {reply.status}) is not OpenStack's") from None
    if reply.status >= 500 or reply.status == 408:
        raise CloudUnreachable(public_message(f"HTTP {reply.status}", message))
    raise Refusal(reply.status, name, message)
