"""Finds the URL of an API version from a catalog's URL, as OpenStack's API guidelines describe."""

from __future__ import annotations

import json
import re
from urllib.parse import urlsplit

from msgspec import Struct

_VERSION = re.compile(r"v\d+(\.\d+)?")


class CatalogUrl(Struct, frozen=True):
    """``ROOT[/VERSION][/PROJECT]``; ``project`` includes its slash."""

    root: str
    version: str
    project: str


def split_url(url: str, project_id: str) -> CatalogUrl:
    parts = urlsplit(url)
    path = parts.path.split("/")
    project = f"/{path.pop()}" if path[-1].endswith(project_id) else ""
    version = path.pop() if _VERSION.fullmatch(path[-1]) else ""
    return CatalogUrl(parts._replace(path="/".join(path)).geturl(), version, project)


def is_version(name: str, wanted: str) -> bool:
    return name.removesuffix(".0") == wanted


def offered_versions(body: bytes) -> list[str] | None:
    """Return the versions that a service's root lists; None if the body is no such list.

    Their links are not used: behind a proxy they name internal hosts, and lack its prefix.
    """
    try:
        return [str(version["id"]) for version in json.loads(body)["versions"]]
    except (ValueError, TypeError, KeyError):
        return None
