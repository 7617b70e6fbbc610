"""Converts Ceph's notation of monitors into the API's, which libvirt takes. Pure."""

from __future__ import annotations

import re

# ``[v2:ADDRESS/NONCE`` or ``v1:ADDRESS/NONCE]``: a list of one monitor's addresses, split up.
_TYPED = re.compile(r"\[?(?:v1|v2|any):(?![0-9]+$)(\[[^]]*\][^]]*|[^]]*)\]?")
_NONCE = re.compile(r"/[0-9]+$")


def plain_monitors(text: str) -> list[str]:
    """Return the addresses in a value of ``mon_host``, without checking them.

    librados tells the protocol by the port, and tries both at an unusual one.
    """
    monitors = []
    for word in re.findall(r"[^\s,;]+", text):
        typed = _TYPED.fullmatch(word)
        address = _NONCE.sub("", typed[1] if typed else word)
        is_bare_ipv6 = address.count(":") > 1 and "[" not in address
        monitors.append(f"[{address}]" if is_bare_ipv6 else address)
    return monitors
