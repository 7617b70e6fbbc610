"""Reads the key of an S3 bucket from the files in which providers and tools keep it."""

from __future__ import annotations

import re

from msgspec import Struct

from shared.errors import FieldError, ValidationFailed

_PAIR = (
    r"""(?<![\w-])["']?([A-Za-z][\w-]{0,60}(?: \w{1,12}){0,2})["']?[ \t\xa0]*[=:][ \t\xa0]*"""
    r"""(?:"([^"\n]*)"|'([^'\n]*)'|(?![{\[])([^\s,;]*))"""
)
# Names in lower case, without separators.
_ID = re.compile(r"(accesskey(id)?|keyid)$")
_SECRET = re.compile(r"(secret(access)?key|applicationkey|^secret)$")
_HEADER = re.compile(r'[\w ",;\t]+')
_VALUE = re.compile(r"[!-~]{1,256}")
_FORMS = (
    "write the access key id on the first line and the secret on the second, or use the "
    "provider's CSV, JSON or credentials file"
)


class BucketKey(Struct, frozen=True, kw_only=True):
    """Only the vault stores it."""

    access_key_id: str
    secret_access_key: str

    def __repr__(self) -> str:
        return "BucketKey(…)"


def bucket_key_of(text: str) -> BucketKey:
    """Return the one key in a file. Raises ValidationFailed, which never quotes the file."""
    stripped = (line.strip() for line in text.removeprefix("\ufeff").splitlines())
    lines = [line for line in stripped if line and not line.startswith(("#", ";"))]
    pairs = [(re.sub(r"[\W_]", "", name.lower()), value) for name, value in _pairs(lines) if value]
    secrets = {value for name, value in pairs if _SECRET.search(name)}
    ids = {value for name, value in pairs if _ID.search(name) and not _SECRET.search(name)}
    if not ids and not secrets and len(lines) == 2:
        ids, secrets = {lines[0]}, {lines[1]}
    if any(name.endswith("sessiontoken") for name, _ in pairs):
        reason = "has a temporary key with a session token: create a permanent key"
    elif len(ids) > 1 or len(secrets) > 1:
        reason = "has several keys: keep only the one for this bucket"
    elif not ids or not secrets:
        reason = f"has no {'secret access key' if ids else 'access key id'}: {_FORMS}"
    elif not all(map(_VALUE.fullmatch, ids | secrets)):
        reason = f"has a key that is too long, or has spaces or non-ASCII characters: {_FORMS}"
    else:
        return BucketKey(access_key_id=ids.pop(), secret_access_key=secrets.pop())
    raise ValidationFailed((FieldError("/key", "bad_format", f"the key file {reason}"),))


def _pairs(lines: list[str]) -> list[tuple[str, str]]:
    """Return the names and values of a table with a header, or else of assignments."""
    import csv  # Replicas load this module for its type only.

    for number, line in enumerate(lines):
        separator = re.search(r"[,;\t]", line)
        if not separator or "secret" not in line.lower() or not _HEADER.fullmatch(line):
            continue
        try:
            header, *rows = csv.reader(lines[number:], delimiter=separator[0])
        except csv.Error:
            return []
        return [pair for row in rows for pair in zip(header, map(str.strip, row), strict=False)]
    found = re.findall(_PAIR, "\n".join(lines).replace("\\/", "/"))
    return [(name, "".join(values)) for name, *values in found]
