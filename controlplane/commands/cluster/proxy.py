"""Validates and normalizes the cluster's public URL and trusted proxies."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network
from urllib.parse import urlsplit

from shared.errors import FieldError
from shared.parts.cluster.settings import ProxySettings

HTTPS_PORT = 443
# The widest subnets of proxies: 10.0.0.0/8 and fc00::/7. Two halves would stand for every address.
PREFIX_MIN = {4: 8, 6: 7}
_MAPPED = IPv6Network("::ffff:0:0/96")
_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
# Browsers read a name that ends in a number as an address.
_NAME = re.compile(rf"({_LABEL}\.)*(?![0-9]+$){_LABEL}")
_ORIGIN = re.compile(r"https://(\[[0-9a-f:]+\]|[^\s/?#@:\[\]]+)(:[0-9]{1,5})?/?")


def proxy_faults(settings: ProxySettings) -> Iterator[FieldError]:
    """Yield a fault for the URL and for each proxy that cannot be used."""
    try:
        https_origin(settings.public_url)
    except ValueError as error:
        yield FieldError("/proxy/public_url", "bad_format", str(error))
    for position, text in enumerate(settings.trusted_proxies):
        try:
            _subnet(text)
        except ValueError as error:
            yield FieldError(f"/proxy/trusted_proxies/{position}", "bad_format", str(error))


def normalized(settings: ProxySettings) -> ProxySettings:
    """Return settings without faults as they are stored; each proxy is in them once."""
    return ProxySettings(
        public_url=https_origin(settings.public_url),
        trusted_proxies=tuple(dict.fromkeys(map(_subnet, settings.trusted_proxies))),
    )


def https_origin(url: str) -> str:
    """Return a URL as browsers send it in ``Origin``; an empty one stays. Raises ValueError."""
    if not url:
        return ""
    if not _ORIGIN.fullmatch(url.lower()):
        raise ValueError(
            "must be https:// and a host, optionally with a port, such as "
            "https://cloud.example.com: NovaCron cannot be served under a path, or without TLS"
        )
    try:
        parts = urlsplit(url)
        name, port = parts.hostname or "", parts.port
        host = name if _NAME.fullmatch(name) else _in_url(ip_address(name))
    except ValueError:
        raise ValueError(
            "needs a valid host name or address, and a port of at most 65535; write "
            "internationalized names in Punycode (xn--…)"
        ) from None
    if port == 0:
        raise ValueError("cannot use port 0: specify the port that the proxy listens on")
    return f"https://{host}" if port in (None, HTTPS_PORT) else f"https://{host}:{port}"


def _in_url(address: IPv4Address | IPv6Address) -> str:
    return f"[{address}]" if isinstance(address, IPv6Address) else str(address)


def _subnet(text: str) -> str:
    """Return a subnet, or a single address without its length. Raises ValueError."""
    try:
        subnet = ip_network(text.replace("%", "?"), strict=False)  # no zone, as in fe80::1%eth0
    except ValueError:
        raise ValueError(
            "must be an address or a subnet, such as 10.0.0.5 or 10.0.0.0/28, not a host name"
        ) from None
    if "/" in text and ip_address(text.partition("/")[0]) != subnet.network_address:
        raise ValueError(
            f"is ambiguous: specify the address alone, or the whole subnet as {subnet}"
        )
    if isinstance(subnet, IPv6Network) and subnet.subnet_of(_MAPPED):
        length = subnet.prefixlen - _MAPPED.prefixlen
        subnet = ip_network(f"{subnet.network_address.ipv4_mapped}/{length}")
    if subnet.prefixlen < PREFIX_MIN[subnet.version] or subnet.network_address.is_unspecified:
        raise ValueError(
            "would let every client spoof its address: specify only the addresses from which the "
            "proxies connect"
        )
    return str(subnet.network_address if subnet.num_addresses == 1 else subnet)
