"""Parses the name of an image in a registry: ``oci://HOST[:PORT]/REPOSITORY[:TAG][@DIGEST]``."""

from __future__ import annotations

import re
from typing import NamedTuple

from shared.errors import SourceRefused

SCHEME = "oci://"
_REFERENCE = re.compile(
    r"oci://(?P<registry>[A-Za-z0-9.:\[\]-]+)/(?P<repository>[a-z0-9][a-z0-9._/-]*)"
    r"(?::(?P<tag>\w[\w.-]{0,127}))?(?:@(?P<digest>sha256:[0-9a-f]{64}))?",
    re.ASCII,
)


class Reference(NamedTuple):
    """``version`` is a digest or a tag."""

    registry: str
    repository: str
    version: str


def parse_reference(text: str) -> Reference:
    """Raises SourceRefused."""
    found = _REFERENCE.fullmatch(text)
    if found is None or ".." in found["repository"]:
        raise SourceRefused(
            "an image in a registry is named oci://HOST/REPOSITORY:TAG or oci://HOST/REPOSITORY@"
            "sha256:DIGEST, such as oci://REGISTRY/library/nginx:latest, with a repository in "
            "lower case; give a login separately (--user)"
        )
    version = found["digest"] or found["tag"] or "latest"
    return Reference(found["registry"].lower(), found["repository"], version)
