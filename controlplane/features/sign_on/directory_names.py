"""Parses the names that people log in with at a directory, and the directory's own settings."""

from __future__ import annotations

import re
from collections.abc import Iterator

from shared.errors import FieldError
from shared.records.sign_on import Directory

# Nothing of these means anything in a filter or a DN.
_WORD = r"[a-z0-9_][a-z0-9.'_-]{0,63}"
_NAME = re.compile(rf"(?:{_WORD}\\)?({_WORD}(?:@[a-z0-9.-]{{1,190}})?)")
_URL = re.compile(r"ldaps?://(?:[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(?::(\d{1,5}))?/?")
_DN = re.compile(r"[A-Za-z][A-Za-z0-9-]*=[^\x00-\x1f\x7f]+")
_PORT_MAX = 65535


def plain_name(text: str) -> str | None:
    """Return a name in lower case, without the domain of ``CORP\\ada``; None if it is none."""
    # Phones type a typographic apostrophe.
    text = text.strip().replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")
    found = _NAME.fullmatch(text.lower()) if text.isascii() else None
    return None if found is None else found[1]


def whole_name(directory: Directory, name: str) -> str:
    """Return a name as the directory gets it: an Active Directory needs a domain."""
    return name if directory.person or "@" in name else f"{name}@{domain_of(directory)}"


def short_name(name: str) -> str:
    """Return a name without its domain: an Active Directory takes it with several."""
    return name.partition("@")[0]


def realm_of(directory: Directory) -> str:
    """Return what providers have in common whose names mean the same accounts."""
    return directory.person.lower() or domain_of(directory)


def domain_of(directory: Directory) -> str:
    """Return an Active Directory's domain: example.com for OU=staff,DC=example,DC=com."""
    return ".".join(re.findall(r"(?:^|,)\s*dc\s*=\s*([^,]+?)\s*(?=,|$)", directory.base.lower()))


def directory_faults(directory: Directory) -> Iterator[FieldError]:
    """Yield what is wrong with the settings of a directory."""
    if not directory.urls:
        yield FieldError("/ldap", "missing", "needs a server, such as ldaps://dc1.example.com")
    for place, url in enumerate(directory.urls):
        found = _URL.fullmatch(url)
        if found is None or not 0 < int(found[1] or 1) <= _PORT_MAX:
            message = "must be like ldaps://dc1.example.com, or ldap://… for StartTLS"
            yield FieldError(f"/ldap/{place}", "bad_format", message)
    if not _DN.fullmatch(directory.base):
        yield FieldError("/base", "bad_format", "must be a DN, such as DC=example,DC=com")
    elif not directory.person and not domain_of(directory):
        message = "must end in the domain, such as DC=example,DC=com, for an Active Directory"
        yield FieldError("/base", "bad_format", message)
    if directory.person and not (_DN.fullmatch(directory.person) and "={}" in directory.person):
        message = "must be a DN with {} for the name, such as uid={},ou=people,dc=example,dc=com"
        yield FieldError("/person", "bad_format", message)
