"""Reads where a bucket is from what a user has given."""

from __future__ import annotations

import ipaddress
import re
from typing import NamedTuple

from vault.bucket.fault import Fault

_URL = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:/\w[\w.=+-]*)*)/?", re.ASCII)
_ENDPOINT = re.compile(
    r"(https?)://((?:[\w-]{1,63}\.)*[\w-]{1,63}|\[[0-9a-f:]+\])(?::(\d{1,5}))?/?", re.ASCII
)
URL_LENGTH_MAX = 512


class Place(NamedTuple):
    """``prefix`` is empty or ends with a slash. ``path`` is that of the bucket at ``host``."""

    url: str
    bucket: str
    prefix: str
    region: str
    host: str
    path: str
    is_secure: bool

    @property
    def address(self) -> str:
        return f"{'https' if self.is_secure else 'http'}://{self.host}{self.path}{self.prefix}"


def place_of(url: str, endpoint: str, region: str) -> Place:
    """Raises Fault with every error. It quotes no input, which may hold a key by mistake."""
    errors = {}
    named, server = _URL.fullmatch(url), _ENDPOINT.fullmatch(endpoint.lower())
    if named is None or len(url) > URL_LENGTH_MAX:
        errors["invalid_url"] = (
            "the bucket's URL is malformed: write s3://BUCKET/PREFIX, with a bucket in lower case, "
            "and folders of letters, digits and ._=+- that begin with a letter or a digit"
        )
    if endpoint and (server is None or not 0 < int(server[3] or 1) < 65536):
        errors["invalid_endpoint"] = "the endpoint is malformed: write https://HOST[:PORT]"
    elif server and server[1] == "http" and not _is_loopback(server[2]):
        errors["insecure_endpoint"] = "http:// is only for this machine's loopback: use https://"
    if not re.fullmatch(r"[A-Za-z0-9_-]{0,40}", region):
        errors["invalid_region"] = "the region is malformed: write it like eu-central-1"
    if errors or named is None:
        raise Fault(next(iter(errors)), "; ".join(errors.values()))
    bucket, region = named[1], region or "us-east-1"
    host, path = f"s3.{region}.amazonaws.com", f"/{bucket}/"
    if server:
        host = server[2] + (f":{server[3]}" if server[3] else "")
    elif "." not in bucket:  # The certificate of AWS covers no name with more dots.
        host, path = f"{bucket}.{host}", "/"
    prefix, is_secure = f"{named[2]}/"[1:], server is None or server[1] == "https"
    return Place(url.rstrip("/"), bucket, prefix, region, host, path, is_secure)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"
