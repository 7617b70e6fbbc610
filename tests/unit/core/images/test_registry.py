"""Tests pulls against what docker-registry cannot show: tokens, indexes, redirects and limits."""

from __future__ import annotations

import asyncio
import contextlib
import json
from functools import partial

import pytest
from msgspec.structs import replace

from controlplane.images import download
from controlplane.images.download import fetcher
from controlplane.images.oci.reference import parse_reference
from controlplane.images.oci.registry import Registry
from controlplane.images.settings import ImageSettings
from controlplane.images.source_url import parse_source
from shared.errors import ChecksumMismatch, ImageUnfit, SourceFailed, SourceRefused
from tests.worlds.core.container_images import Layout, entry

SETTINGS = ImageSettings(allow_http=True)
BASIC = "Basic YWRhOnB3"


class Hub:
    """Has an index, and keeps its blobs at another origin. Each token is good for two requests."""

    def __init__(self, port, storage_port):
        self.layout = Layout([entry("a", b"content")])
        self.port, self.storage_port = port, storage_port
        self.realm = f"http://127.0.0.1:{port}/token"
        self.platforms = ["unknown/unknown", "linux/arm64", "linux/amd64"]
        self.heard, self.uses, self.status, self.breaks = [], 0, 0, 0
        # The path at the other origin to which the registry redirects all requests.
        self.moved_to, self.asked_for = "", set()

    def answer(self, path, headers):
        self.heard.append((path.split("/")[1].partition("?")[0], headers.get("authorization", "")))
        name = path.rpartition("/")[2]
        if path.startswith("/v2/") and self.moved_to and headers["host"].endswith(f":{self.port}"):
            moved = path.replace("/v2/shop/", self.moved_to)
            return 307, {"Location": f"http://127.0.0.1:{self.storage_port}{moved}"}, b""
        if path.startswith("/site"):
            return 404, {"Content-Type": "text/html; charset=utf-8"}, b"<html>"
        if path.startswith("/token"):
            self.asked_for.add(path.partition("scope=")[2])
            self.uses = 2
            return 200, {}, b'{"access_token": "t"}'
        if path.startswith("/storage"):
            return 200, {}, self.layout.files[self.layout.path_of(name)]
        if headers.get("authorization") != "Bearer t" or not self.uses:
            return 401, {"WWW-Authenticate": f'Bearer realm="{self.realm}",service="a,b"'}, b""
        self.uses -= 1
        if self.status:
            return self.status, {"Retry-After": "600"}, b""
        if name != "1":
            return 307, {"Location": f"http://127.0.0.1:{self.storage_port}/storage/{name}"}, b""
        named = (
            dict(zip(("os", "architecture"), p.split("/"), strict=True)) for p in self.platforms
        )
        other = {"digest": "sha256:" + "0" * 64, "size": 1}
        entries = [
            {**(self.layout.manifest if p["architecture"] == "amd64" else other), "platform": p}
            for p in named
        ]
        return 200, {}, json.dumps({"manifests": entries}).encode()

    async def serve(self, reader, writer):
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = {k.lower(): v for k, v in (line.split(": ", 1) for line in lines)}
        status, more, body = self.answer(first.split()[1], headers)
        head = "".join(f"{k}: {v}\r\n" for k, v in {**more, "Content-Length": len(body)}.items())
        if self.breaks and body.startswith(b"\x1f\x8b"):
            self.breaks, body = self.breaks - 1, body[:20]
        writer.write(f"HTTP/1.1 {status} X\r\n{head}\r\n".encode() + body)
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()

    async def pull(self, **login):
        def open_plain(url):
            return fetcher(SETTINGS)(replace(url, scheme="http"))

        def parse(text):
            return parse_source(text.replace("http:", "https:", 1), SETTINGS)

        pieces = []
        reference = parse_reference(f"oci://127.0.0.1:{self.port}/shop/web:1")
        await Registry(reference, login, parse, open_plain).pull(partial(_append, pieces))
        return b"".join(pieces)


async def _append(pieces, piece):
    pieces.append(piece)


@pytest.fixture
async def hub(monkeypatch):
    monkeypatch.setattr(download, "is_public", lambda address: address == "127.0.0.1")

    async def serve(reader, writer):
        await made.serve(reader, writer)

    start = partial(asyncio.start_server, serve, "127.0.0.1", 0)
    async with await start() as registry, await start() as storage:
        made = Hub(*(server.sockets[0].getsockname()[1] for server in (registry, storage)))
        made.layer = made.layout.path_of(made.layout.layers[0]["digest"])
        yield made


async def test_login_goes_only_to_the_token_server_and_tokens_are_renewed(hub):
    assert await hub.pull(user="ada", password="pw") == hub.layout.files[hub.layer]
    assert set(hub.heard) == {("v2", ""), ("token", BASIC), ("v2", "Bearer t"), ("storage", "")}
    assert hub.heard.count(("token", BASIC)) == 2


@pytest.mark.parametrize("login", [{}, {"user": "ada", "password": "pw"}])
async def test_registry_behind_a_redirect_gets_an_anonymous_token(hub, login):
    hub.moved_to = "/v2/mirror/"
    assert await hub.pull(**login) == hub.layout.files[hub.layer]
    assert {secret for _, secret in hub.heard} == {"", "Bearer t"}
    assert hub.asked_for == {"repository%3Amirror%2Fweb%3Apull"}


async def test_token_server_behind_a_redirect_is_checked_too(hub):
    hub.moved_to, hub.realm = "/v2/mirror/", f"http://127.0.0.2:{hub.port}/token"
    with pytest.raises(SourceRefused, match="no public address"):
        await hub.pull()


@pytest.mark.parametrize(
    ("moved_to", "status", "message"),
    [
        ("/site/", 0, "which is a web site and no registry"),
        ("/v2/mirror/", 404, "has no tag '1' of shop/web"),
        ("/v2/mirror/", 403, "A login is never sent there"),
    ],
)
async def test_refusal_behind_a_redirect_names_its_cause(hub, moved_to, status, message):
    hub.moved_to, hub.status = moved_to, status
    with pytest.raises(SourceFailed, match=message):
        await hub.pull(user="ada", password="pw")


async def test_broken_layer_is_continued_although_the_range_is_ignored(hub):
    hub.breaks = 2
    assert await hub.pull() == hub.layout.files[hub.layer]


async def test_token_server_at_a_private_address_is_refused(hub):
    hub.realm = f"http://127.0.0.2:{hub.port}/token"
    with pytest.raises(SourceRefused, match="no public address"):
        await hub.pull()


async def test_rate_limit_is_named(hub):
    hub.status = 429
    with pytest.raises(SourceFailed, match=r"rate limit.*in 600 s"):
        await hub.pull()


async def test_index_without_amd64_names_its_platforms(hub):
    hub.platforms.pop()
    with pytest.raises(ImageUnfit, match=r"only for linux/arm64$"):
        await hub.pull()


@pytest.mark.parametrize("blob", range(3), ids=["layer", "configuration", "manifest"])
async def test_every_digest_is_verified(hub, blob):
    hub.layout.files[[name for name in hub.layout.files if "/" in name][blob]] += b" "
    with pytest.raises(ChecksumMismatch):
        await hub.pull()


def test_references_are_read_as_docker_reads_them():
    assert parse_reference("oci://R.example/library/web") == ("r.example", "library/web", "latest")
    digest = "sha256:" + "a" * 64
    assert parse_reference(f"oci://r.example:5000/a/b:1@{digest}") == (
        "r.example:5000",
        "a/b",
        digest,
    )
    for text in ("oci://nginx:1", "oci://u:p@r.example/a", "oci://r.example/A", "oci://r/a/../b"):
        with pytest.raises(SourceRefused):
            parse_reference(text)
