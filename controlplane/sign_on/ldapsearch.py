"""Asks a directory through OpenLDAP's ``ldapsearch``, bound as the person who logs in.

The password goes through standard input, and only over TLS. Referrals are not followed.
"""

from __future__ import annotations

import asyncio
import base64
import os
import re
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from msgspec import Struct

from controlplane.sign_on.directory_names import domain_of, short_name
from controlplane.sign_on.id_tokens import printable
from shared.errors import ProviderFailed, SignOnRefused, WrongPassword
from shared.sign_on import Directory, Person

PROGRAM = "/usr/bin/ldapsearch"
SYSTEM_CAS = "/etc/ssl/certs/ca-certificates.crt"
CONNECT_LIMIT_S = 3
SEARCH_LIMIT_S = 5
# For all searches of one login together.
BIND_LIMIT_S = 20.0
# Of groups within groups, in directories that cannot follow them by themselves.
DEPTH_MAX = 5
# Active Directory's rule that follows groups within groups.
IN_CHAIN = "1.2.840.113556.1.4.1941"
_INVALID_CREDENTIALS = 49
# What a server answers that allows nothing without a password: it is there, then.
_NOT_ANONYMOUS = (48, 50, 53)
_WHY = {
    "530": "may not log in at this time of day",
    "531": "may not log in from this machine",
    "532": "has a password that has expired: change it there first",
    "533": "is disabled",
    "701": "has expired",
    "773": "must change its password: do that there first",
    "775": "is locked: wait, or ask its administrators",
}

Entry = dict[str, list[bytes]]


class _Server(Struct, frozen=True):
    """One server, and as whom it is asked; nobody without a ``name``."""

    url: str
    ca: str
    name: str = ""
    password: str = ""

    def __repr__(self) -> str:
        return f"_Server({self.url!r}, …)"


async def reach(directory: Directory, ca: str) -> str:
    """Return the URL of the first server that answers. Raises ProviderFailed."""
    faults = []
    for url in directory.urls:
        try:
            status, _, errors = await _run(_Server(url, ca), ["-s", "base", "-b", "", "1.1"])
        except ProviderFailed as failed:
            faults.append(str(failed))
            continue
        if status == 0 or (status in _NOT_ANONYMOUS and "ldap_start_tls" not in errors):
            return url
        faults.append(_fault(url, errors))
    raise ProviderFailed("; ".join(dict.fromkeys(faults)))


async def bind(directory: Directory, ca: str, url: str, name: str, password: str) -> Person:
    """Return whose password it is. Raises WrongPassword, SignOnRefused, ProviderFailed."""
    assert password, "servers take an empty one for a request without a login, and succeed"
    try:
        async with asyncio.timeout(BIND_LIMIT_S):
            if directory.person:
                server = _Server(url, ca, directory.person.replace("{}", name), password)
                return await _of_other_directory(server, directory, name)
            whole = name if "@" in name else f"{name}@{domain_of(directory)}"
            return await _of_active_directory(_Server(url, ca, whole, password), directory)
    except TimeoutError:
        raise ProviderFailed(f"{url} has not answered within {BIND_LIMIT_S:g} s") from None


async def _of_active_directory(server: _Server, directory: Directory) -> Person:
    short, _, domain = server.name.partition("@")
    wanted = f"(userPrincipalName={server.name})"
    if domain == domain_of(directory):
        # Only in its own domain does the directory also take the name of the account.
        wanted = f"(|{wanted}(sAMAccountName={short}))"
    attributes = ("objectGUID", "sAMAccountName", "userPrincipalName", "displayName")
    found = await _search(server, directory.base, "sub", wanted, attributes)
    entry = _only(found, directory)
    guid = entry.get("objectguid", [b""])[0]
    if len(guid) != len(uuid.UUID(int=0).bytes):
        raise ProviderFailed("its people have no objectGUID: for other directories, give --person")
    within = f"(&(objectClass=group)(member:{IN_CHAIN}:={_escaped(_text(entry, 'dn'))}))"
    root = ",".join(f"DC={part}" for part in domain_of(directory).split("."))
    groups = await _search(server, root, "sub", within, ("sAMAccountName",))
    names = (_text(entry, "samaccountname"), _text(entry, "userprincipalname"), server.name)
    return Person(
        subject=str(uuid.UUID(bytes_le=guid)),
        name=names[0] or short,
        full_name=printable(_text(entry, "displayname")),
        groups=_names_of(groups, "samaccountname"),
        names=tuple(dict.fromkeys(short_name(each) for each in names if each)),
    )


async def _of_other_directory(server: _Server, directory: Directory, name: str) -> Person:
    attributes = ("entryUUID", "nsUniqueId", "cn")
    found = await _search(server, server.name, "base", "(objectClass=*)", attributes)
    entry = _only(found, directory)
    subject = _text(entry, "entryuuid") or _text(entry, "nsuniqueid")
    if not subject:
        raise ProviderFailed("it shows people no entryUUID of their own: allow them to read it")
    groups: dict[str, Entry] = {}
    members, by_name = [_text(entry, "dn")], f"(memberUid={name})"
    for _ in range(DEPTH_MAX):
        having = "".join(f"(member={dn})(uniqueMember={dn})" for dn in map(_escaped, members))
        above = await _search(server, directory.base, "sub", f"(|{having}{by_name})", ("cn",))
        new = {_text(each, "dn"): each for each in above if _text(each, "dn") not in groups}
        if not new:
            break
        groups |= new
        members, by_name = list(new), ""
    return Person(
        subject=subject,
        name=name,
        full_name=printable(_text(entry, "cn")),
        groups=_names_of(groups.values(), "cn"),
        names=(short_name(name),),
    )


def _only(found: list[Entry], directory: Directory) -> Entry:
    if not found:
        raise SignOnRefused(f"the password is right, but the account is not below {directory.base}")
    if len(found) > 1:
        raise SignOnRefused("two accounts of the directory have this name: use your other one")
    return found[0]


def _names_of(groups: Iterable[Entry], attribute: str) -> tuple[str, ...]:
    """Return each group by its name, and then by its DN, which is the only one in the directory."""
    listed = list(groups)
    names = (_text(each, wanted) for wanted in (attribute, "dn") for each in listed)
    return tuple(dict.fromkeys(filter(None, names)))


async def _search(
    server: _Server, base: str, scope: str, wanted: str, attributes: tuple[str, ...]
) -> list[Entry]:
    status, output, errors = await _run(server, ["-s", scope, "-b", base, wanted, *attributes])
    if status == _INVALID_CREDENTIALS:
        data = re.search(r"\bdata ([0-9a-f]+)\b", errors)
        if data is not None and data[1] in _WHY:
            raise SignOnRefused(f"the account in the directory {_WHY[data[1]]}")
        # With a password policy, OpenLDAP and 389 say it in words.
        if said := re.search(r"(?i)account locked|password expired|account inactivated", errors):
            raise SignOnRefused(f"the directory refuses the account: {said[0].lower()}")
        raise WrongPassword("the name or the password is wrong")
    if status != 0:
        # Also when only some entries came: a missing group must not look like a lost one.
        raise ProviderFailed(_fault(server.url, errors))
    return entries(output)


async def _run(server: _Server, words: list[str]) -> tuple[int, bytes, str]:
    """Return the status, the output and the errors of one search. Raises ProviderFailed."""
    options = ["-LLL", "-x", "-o", "ldif-wrap=no", "-o", f"nettimeout={CONNECT_LIMIT_S}"]
    options += ["-l", str(SEARCH_LIMIT_S), "-H", server.url]
    if server.url.startswith("ldap://"):
        options.append("-ZZ")
    if server.name:
        options += ["-D", server.name, "-y", "/dev/stdin", "-e", "ppolicy"]
    with _ca_file(server.ca) as (path, descriptors):
        # LDAPNOINIT would also ignore these two, which count over any ldap.conf.
        environment = {"LDAPTLS_CACERT": path, "LDAPTLS_REQCERT": "demand", "LC_ALL": "C"}
        try:
            process = await asyncio.create_subprocess_exec(
                PROGRAM,
                *options,
                *words,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                env=environment,
                cwd="/",
                pass_fds=descriptors,
            )
        except OSError as error:
            raise ProviderFailed(
                f"this replica cannot start ldapsearch ({error.strerror}): install ldap-utils, as "
                "the playbook site does"
            ) from error
    limit_s = CONNECT_LIMIT_S + (SEARCH_LIMIT_S if server.name else 1)
    try:
        async with asyncio.timeout(limit_s):
            output, errors = await process.communicate(server.password.encode())
    except TimeoutError:
        raise ProviderFailed(f"{server.url} has not answered within {limit_s} s") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
    assert process.returncode is not None, "it has closed its output and ended"
    return process.returncode, output, errors.decode(errors="replace")


@contextmanager
def _ca_file(ca: str) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yield the path at which a child reads the CA, and the open files that it needs for that."""
    if not ca:
        yield SYSTEM_CAS, ()
        return
    descriptor = os.memfd_create("ca")
    try:
        os.write(descriptor, ca.encode())
        yield f"/dev/fd/{descriptor}", (descriptor,)
    finally:
        os.close(descriptor)


def entries(ldif: bytes) -> list[Entry]:
    """Return the entries of unwrapped LDIF, with the names of attributes in lower case."""
    found: list[Entry] = []
    for line in ldif.split(b"\n"):
        name, _, value = line.partition(b":")
        if name == b"dn":
            found.append({})
        if found and value and not line.startswith(b"#"):
            plain = base64.b64decode(value[1:]) if value.startswith(b":") else value.lstrip(b" ")
            found[-1].setdefault(name.decode("latin-1").lower(), []).append(plain)
    return found


def _text(entry: Entry, attribute: str) -> str:
    return entry.get(attribute, [b""])[0].decode(errors="replace")


def _escaped(value: str) -> str:
    """Return a value for a filter (RFC 4515)."""
    return re.sub(r"[\\*()\x00]", lambda found: f"\\{ord(found[0]):02x}", value)


def _fault(url: str, errors: str) -> str:
    if "Can't contact LDAP server" in errors or "Connect error" in errors:
        return (
            f"{url} cannot be reached, or its certificate is not trusted for that name: check "
            "both, and give its CA with novacron identity-provider set --ca FILE"
        )
    return f"{url} answers: {printable(errors)}"
