"""Tests the allowed sources of images: addresses, URLs, and the parts of them that are shown."""

from __future__ import annotations

import pytest

from controlplane.images.addresses import is_public
from controlplane.images.settings import ImageSettings
from controlplane.images.source_url import parse_source
from shared.errors import SourceRefused

STRICT = ImageSettings()
LAX = ImageSettings(allow_http=True)


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1",
        "127.255.0.9",
        "0.0.0.0",
        "10.1.2.3",
        "100.64.0.1",
        "169.254.169.254",
        "172.31.0.1",
        "192.168.1.1",
        "198.18.0.1",
        "224.0.0.1",
        "255.255.255.255",
        "::",
        "::1",
        "::127.0.0.1",
        "::ffff:127.0.0.1",
        "::ffff:10.0.0.1",
        "::ffff:0:127.0.0.1",
        "64:ff9b::10.0.0.1",
        "64:ff9b:1::1",
        "2001::1",
        "2001:db8::1",
        "2002:7f00:1::",
        "fc00::1",
        "fd12:3456::1",
        "fe80::1",
        "fe80::1%eth0",
        "fec0::1",
        "ff02::1",
        "localhost",
        "",
    ],
)
def test_internal_address_is_no_allowed_source(address: str) -> None:
    assert not is_public(address)


@pytest.mark.parametrize(
    "address",
    ["1.1.1.1", "100.128.0.1", "172.32.0.1", "2606:4700::1", "::ffff:8.8.8.8", "64:ff9b::8.8.8.8"],
)
def test_public_address_is_an_allowed_source(address: str) -> None:
    assert is_public(address)


@pytest.mark.parametrize(
    "url",
    [
        "http://example.org/a",
        "ftp://example.org/a",
        "file:///etc/passwd",
        "https:///a",
        "https://",
        "https://example.org:99999/",
        "https://[::1/",
        "https://example.org/a\r\nHost: inside",
        "https://example.org/ü",
        "example.org/a",
    ],
)
def test_a_url_that_is_none_of_ours_is_refused(url: str) -> None:
    with pytest.raises(SourceRefused):
        parse_source(url, STRICT)


def test_source_url_is_shown_without_its_secrets() -> None:
    source = parse_source("https://ada:pa%40ss@example.org:8443/a/b.img?sig=1#x", STRICT)
    assert source.public_text == "https://…@example.org:8443/a/b.img?…"
    assert (source.host, source.port, source.target) == ("example.org", 8443, "/a/b.img?sig=1")
    assert source.secret == "Basic YWRhOnBhQHNz"
    assert "YWRh" not in repr(source)


def test_secrets_go_to_nobody_else() -> None:
    source = parse_source("https://ada:secret@example.org/a", LAX)
    assert source.followed("/b", LAX).secret == source.secret
    for elsewhere in (
        "https://example.com/b",
        "https://example.org:444/b",
        "http://example.org:443/b",
        "//example.com/b",
    ):
        assert source.followed(elsewhere, LAX).secret == ""


def test_a_redirect_is_held_to_the_same_rules() -> None:
    source = parse_source("https://example.org/a", STRICT)
    for target in ("http://example.org/a", "gopher://example.org", "https://\x00/", "https://["):
        with pytest.raises(SourceRefused):
            source.followed(target, STRICT)
