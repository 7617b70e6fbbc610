"""Asks a directory through OpenLDAP's ``ldapsearch``, bound as the person who logs in.

The password is handed over in memory, and sent only over TLS. Referrals are not followed, and the
machine's ldap.conf is not read.
"""

from __future__ import annotations

import asyncio
import base64
import os
import re
import uuid
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from msgspec import Struct

from controlplane.features.sign_on.directory_names import domain_of, whole_name
from controlplane.features.sign_on.id_tokens import printable
from controlplane.features.sign_on.port import AccountUnusable, FailedAfterBind, RefusedAfterBind
from shared.errors import ProviderFailed, SignOnRefused, WrongPassword
from shared.records.sign_on import Directory, Person
from shared.runtime import linux

PROGRAM = "/usr/bin/ldapsearch"
SYSTEM_CAS = "/etc/ssl/certs/ca-certificates.crt"
CONNECT_LIMIT_S = 3
ANSWER_LIMIT_S = 1
SEARCH_LIMIT_S = 5
# For all searches of one login together.
BIND_LIMIT_S = 20.0
# Of groups within groups, in directories that cannot follow them by themselves.
DEPTH_MAX = 5
# Active Directory's rule that follows groups within groups.
IN_CHAIN = "1.2.840.113556.1.4.1941"
_NO_SUCH_OBJECT, _INVALID_CREDENTIALS = 32, 49
# What a server answers that allows nothing without a password: it is there, then.
_NOT_ANONYMOUS = (48, 50, 53)
# Results of a bind that concern one account: 389 and FreeIPA answer 19 or 53 for a locked one.
_ACCOUNT_REFUSALS = (19, 48, 50, 53)
_ROOT_DSE = ["-s", "base", "-b", "", "1.1"]
# The attributes that permanently identify an entry, and what precedes each in a subject. Only the
# server sets the first two. The prefix keeps a written ipaUniqueID from matching one of those.
_SUBJECTS = {"entryUUID": "", "nsUniqueId": "", "ipaUniqueID": "ipaUniqueID="}
_LOCKED = "775"
_GROUP_CLASSES = ("groupOfNames", "groupOfUniqueNames", "groupOfMembers", "posixGroup", "group")
_WHY = {
    "530": "may not log in at this time of day",
    "531": "may not log in from this machine",
    "532": "has an expired password: change it in the directory first",
    "533": "is disabled",
    "701": "has expired",
    "773": "requires a password change: change it in the directory first",
    _LOCKED: "is locked: wait, or ask its administrators",
}
# With a password policy, OpenLDAP and 389 say the same in words.
_WHY_IN_WORDS = {
    "password expired": "532",
    "account inactivated": "533",
    "password must be changed": "773",
    "account locked": _LOCKED,
    "password retry limit": _LOCKED,
    "too many failed logins": _LOCKED,
    "permanently locked": _LOCKED,
    "principal) is expired": "701",
}
_WRONG = "the user name or password is incorrect"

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
            status, _, errors = await _run(_Server(url, ca), _ROOT_DSE)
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
    bind_name = directory.person.replace("{}", name) or whole_name(directory, name)
    server = _Server(url, ca, bind_name, password)
    deadline = asyncio.get_running_loop().time() + BIND_LIMIT_S
    await _check_password(server)
    try:
        async with asyncio.timeout_at(deadline):
            if directory.person:
                return await _of_other_directory(server, directory, name)
            return await _of_active_directory(server, directory)
    except TimeoutError:
        raise FailedAfterBind(f"{url} did not respond within {BIND_LIMIT_S:g} s") from None
    except ProviderFailed as failed:
        raise FailedAfterBind(str(failed)) from failed
    except SignOnRefused as refused:
        raise RefusedAfterBind(str(refused)) from refused


async def _check_password(server: _Server) -> None:
    """Bind with the cheapest search, so that a later failure is known not to be the password's.

    Raises WrongPassword, SignOnRefused, ProviderFailed.
    """
    status, _, errors = await _run(server, _ROOT_DSE)
    if status == 0:
        return
    _check_account(status, errors)
    if "ldap_start_tls" in errors or status not in (_NO_SUCH_OBJECT, *_ACCOUNT_REFUSALS):
        raise ProviderFailed(_fault(server.url, errors))
    refused = re.search(r"^ldap_bind: (?!Success)(.*)", errors, re.MULTILINE | re.DOTALL)
    if refused is None:
        return  # the server only hides its root entry
    if status == _NO_SUCH_OBJECT:
        raise WrongPassword(_WRONG)
    raise SignOnRefused(
        f"the directory refuses this account, which may be locked or disabled "
        f"({printable(refused[1])}): ask its administrators"
    )


def _check_account(status: int, errors: str) -> None:
    """Raise SignOnRefused for a cause that the server names, or else WrongPassword for 49."""
    codes = re.findall(r"\bdata ([0-9a-f]+)\b", errors) if status == _INVALID_CREDENTIALS else []
    codes += (code for words, code in _WHY_IN_WORDS.items() if words in errors.lower())
    if code := next((each for each in codes if each in _WHY), None):
        # A wrong password may have caused the lock at this moment.
        kind = SignOnRefused if code == _LOCKED else AccountUnusable
        raise kind(f"the account in the directory {_WHY[code]}")
    if status == _INVALID_CREDENTIALS:
        raise WrongPassword(_WRONG)


async def _of_active_directory(server: _Server, directory: Directory) -> Person:
    domain = domain_of(directory)
    root = ",".join(f"DC={part}" for part in domain.split("."))
    entry = await _account_in(server, domain, root)
    guid = entry.get("objectguid", [b""])[0]
    if len(guid) != len(uuid.UUID(int=0).bytes):
        raise ProviderFailed(
            "its users have no objectGUID: for other directories, specify --person"
        )
    dn = _escaped(_text(entry, "dn"))
    is_below = directory.base.lower() == root.lower() or await _search(
        server, directory.base, "sub", f"(distinguishedName={dn})", ("1.1",)
    )
    if not is_below:
        raise SignOnRefused(f"the password is right, but the account is not below {directory.base}")
    within = f"(&(objectClass=group)(member:{IN_CHAIN}:={dn}))"
    groups = await _search(server, root, "sub", within, ("sAMAccountName",))
    name = _text(entry, "samaccountname")
    names = (f"{name}@{domain}", _text(entry, "userprincipalname"))
    return Person(
        subject=str(uuid.UUID(bytes_le=guid)),
        name=name,
        full_name=printable(_text(entry, "displayname")),
        groups=_names_of(groups, "samaccountname"),
        names=tuple(dict.fromkeys(each.lower() for each in names if each)),
    )


async def _account_in(server: _Server, domain: str, root: str) -> Entry:
    """Return the account that has taken the password.

    The whole domain is searched: the name may belong to one account below the base, while another
    one outside has taken the password.
    """
    short, _, given_domain = server.name.partition("@")
    wanted = f"(userPrincipalName={server.name})"
    if given_domain == domain:
        wanted = f"(|{wanted}(sAMAccountName={short}))"
    attributes = ("objectGUID", "sAMAccountName", "userPrincipalName", "displayName")
    found = await _search(server, root, "sub", wanted, attributes)
    if not found:
        raise SignOnRefused(
            f"the password is right, but no account of {domain} has the name {server.name}: if "
            f"yours is in that domain, log in as {short}"
        )
    if len(found) > 1:
        raise SignOnRefused("two directory accounts have this name: use your other login name")
    return found[0]


async def _of_other_directory(server: _Server, directory: Directory, name: str) -> Person:
    attributes = (*_SUBJECTS, "cn", "uid")
    found = await _search(server, server.name, "base", "(objectClass=*)", attributes)
    entry = found[0] if found else {}
    ids = ((prefix, _text(entry, attribute.lower())) for attribute, prefix in _SUBJECTS.items())
    subjects = tuple(prefix + value for prefix, value in ids if value)
    if not subjects:
        raise ProviderFailed(
            f"users can read none of {', '.join(_SUBJECTS)} in their own entry: allow them to read "
            "one"
        )
    # memberUid minds case. Other values of uid prove nothing: people may have added them.
    uids = (each.decode() for each in entry.get("uid", ()) if each.lower() == name.encode())
    by_name = "".join(f"(memberUid={uid})" for uid in uids)
    is_group = "".join(f"(objectClass={each})" for each in _GROUP_CLASSES)
    groups: dict[str, Entry] = {}
    members = [_text(entry, "dn")]
    for _ in range(DEPTH_MAX):
        having = "".join(f"(member={dn})(uniqueMember={dn})" for dn in map(_escaped, members))
        wanted = f"(&(|{is_group})(|{having}{by_name}))"
        above = await _search(server, directory.base, "sub", wanted, ("cn",))
        new = {_text(each, "dn"): each for each in above if _text(each, "dn") not in groups}
        if not new:
            break
        groups |= new
        members, by_name = list(new), ""
    return Person(
        subject=subjects[0],
        other_subjects=subjects[1:],
        name=name,
        full_name=printable(_text(entry, "cn")),
        groups=_names_of(groups.values(), "cn"),
        names=(name,),
    )


def _names_of(groups: Iterable[Entry], attribute: str) -> tuple[str, ...]:
    """Return each group by its name, and then by its DN, which is the only one in the directory.

    A name with "=" is left out: it could pass for the DN of another group.
    """
    listed = list(groups)
    names = [name for each in listed if "=" not in (name := _text(each, attribute))]
    return tuple(dict.fromkeys(filter(None, (*names, *(_text(each, "dn") for each in listed)))))


async def _search(
    server: _Server, base: str, scope: str, wanted: str, attributes: tuple[str, ...]
) -> list[Entry]:
    status, output, errors = await _run(server, ["-s", scope, "-b", base, wanted, *attributes])
    if status == 0:
        return entries(output)
    _check_account(status, errors)
    if status == _NO_SUCH_OBJECT:
        raise ProviderFailed(
            f"{server.url} has no {base}, or hides it: check --base, and that users may read their "
            "own entry and the groups"
        )
    # Also when only some entries came: a missing group must not look like a lost one.
    raise ProviderFailed(_fault(server.url, errors))


async def _run(server: _Server, words: list[str]) -> tuple[int, bytes, str]:
    """Return the status, the output and the errors of one search. Raises ProviderFailed."""
    try:
        process = await _start(server, words)
    except FileNotFoundError as error:
        raise ProviderFailed(
            "this replica has no ldapsearch: apt-get install ldap-utils, as the site playbook does"
        ) from error
    except OSError as error:
        raise ProviderFailed(f"this replica cannot start ldapsearch: {error.strerror}") from error
    limit_s = CONNECT_LIMIT_S + (SEARCH_LIMIT_S if server.name else ANSWER_LIMIT_S)
    try:
        async with asyncio.timeout(limit_s):
            output, errors = await process.communicate()
    except TimeoutError:
        raise ProviderFailed(f"{server.url} did not respond within {limit_s} s") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
    assert process.returncode is not None, "it has closed its output and ended"
    return process.returncode, output, errors.decode(errors="replace")


async def _start(server: _Server, words: list[str]) -> asyncio.subprocess.Process:
    """Raises OSError."""
    options = ["-LLL", "-x", "-o", "ldif-wrap=no", "-o", f"nettimeout={CONNECT_LIMIT_S}"]
    options += ["-l", str(SEARCH_LIMIT_S), "-H", server.url, "-o", "tls_reqcert=demand"]
    if server.url.startswith("ldap://"):
        options.append("-ZZ")
    with ExitStack() as files:
        ca, password = (
            files.enter_context(_in_memory(each)) for each in (server.ca, server.password)
        )
        options += ["-o", f"tls_cacert={f'/dev/fd/{ca}' if server.ca else SYSTEM_CAS}"]
        if server.name:
            options += ["-D", server.name, "-y", f"/dev/fd/{password}", "-e", "ppolicy"]
        return await asyncio.create_subprocess_exec(
            PROGRAM,
            *options,
            *words,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            # Without LDAPNOINIT, an ldap.conf could add CAs, or limit the number of groups.
            env={"LDAPNOINIT": "1", "LC_ALL": "C"},
            cwd="/",
            pass_fds=(ca, password),
        )


@contextmanager
def _in_memory(text: str) -> Iterator[int]:
    """Yield the descriptor of a file that is on no disk."""
    descriptor = linux.memfd_create("ldapsearch")
    try:
        os.fchmod(descriptor, 0o600)
        os.write(descriptor, text.encode())
        yield descriptor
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
            "both, and set its CA with novacron identity-provider set PROVIDER --ca FILE"
        )
    if "ldap_start_tls" in errors:
        return (
            f"{url} does not offer TLS, so no password is sent: install a certificate on the server"
        )
    return f"{url} responded: {printable(errors)}"
