"""Finds the pages of the manual that a text names, and where a replica serves them."""

from __future__ import annotations

import re

MANUAL_PATH = "/docs"
SEARCH_PATH = "/docs/search"
# Pages that earlier releases link to, and the pages that now have their content.
REDIRECTS = {
    "benchmarks": "performance",
    "beside-libvirt": "adoption",
    "migration": "maintenance",
    "monitoring": "alerts",
    "operations": "maintenance",
    "placement-rules": "placement",
    "power-devices": "node-loss",
    "vm-backup": "backup",
}

_PAGE = re.compile(r"\bdocs/[\w/-]+\.md\b")


def address_of(page: str, replica: str) -> str:
    """Return where a replica serves a page, such as ``docs/backup.md``."""
    return f"{replica.rstrip('/')}/{page}"


def with_addresses(text: str, replica: str) -> str:
    """Return a text in which the name of each page is followed by its address.

    Terminals do not take angle brackets for a part of a link.
    """
    return _PAGE.sub(lambda found: f"{found[0]} <{address_of(found[0], replica)}>", text)
