"""Parses an SSH public key in the formats that people have, and checks it completely.

It accepts a line of ``authorized_keys`` with or without options, even if a mail program has broken
it into several lines or changed characters in it, and the format of RFC 4716, which PuTTY and other
programs save. For every other format that OpenSSH's ssh-keygen converts, the error names the
command.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import re
from collections.abc import Callable, Iterator

from msgspec import Struct

from shared.errors import TextUnreadable
from shared.text.documents import INVISIBLE, LOOKALIKES
from shared.text.text_files import with_line_feeds, without_boms

# sshd's smallest size by default (RequiredRSASize); it ignores smaller keys.
RSA_BITS_MIN = 1024

_NEW_KEY = "create a new one (ssh-keygen -t ed25519)"
_PRIVATE = re.compile(
    r"^-{4,5} ?BEGIN [A-Z0-9 ]*PRIVATE KEY ?-{4,5}|^PuTTY-User-Key-File-\d|"
    r"^SSH PRIVATE KEY FILE FORMAT",
    re.MULTILINE,
)
_RFC4716 = re.compile(
    r"^---- BEGIN SSH2 PUBLIC KEY ----\n(.*?)^---- END SSH2 PUBLIC KEY ----$",
    re.MULTILINE | re.DOTALL,
)
_CONVERSIONS = (
    (
        "---- BEGIN SSH2 PUBLIC KEY",
        "is truncated: its last line (---- END …) is missing; copy the whole key again",
    ),
    ("-----BEGIN PUBLIC KEY", "is in PKCS8 format: convert it (ssh-keygen -i -m PKCS8 -f FILE)"),
    ("-----BEGIN RSA PUBLIC KEY", "is in PEM format: convert it (ssh-keygen -i -m PEM -f FILE)"),
    (
        "-----BEGIN CERTIFICATE",
        "is an X.509 certificate: extract its key (openssl x509 -pubkey -noout -in FILE > KEY), "
        "and convert that (ssh-keygen -i -m PKCS8 -f KEY)",
    ),
    ("-----BEGIN PGP PUBLIC KEY", "is a GnuPG key: export it for SSH (gpg --export-ssh-key ID)"),
)
# From sshd(8), in lower case; sshd ignores a line with any other option.
_OPTIONS = re.compile(
    r"(no-)?(agent-forwarding|port-forwarding|pty|user-rc|x11-forwarding)|no-touch-required|"
    r"verify-required|restrict|cert-authority|command|environment|expiry-time|from|permitlisten|"
    r"permitopen|principals|tunnel",
    re.IGNORECASE,
)
_QUOTED = r'"(?:[^"\\]|\\"|\\(?!"))*"'
_OPTION = re.compile(rf'([A-Za-z0-9-]+)(?:=(?:{_QUOTED}|[^",\s]*))?(?:,|$)')
# Options end at the first blank outside quotes.
_HEAD = re.compile(rf'((?:{_QUOTED}|[^"\s])+)\s+(.*)')
_PLAIN = str.maketrans({mark: hint[-1] for mark, hint in LOOKALIKES.items() if hint[-1] in "\"'-"})
_CLEAN = str.maketrans(dict.fromkeys(INVISIBLE, "") | dict.fromkeys("\u00a0\u2007\u202f\t", " "))


class PublicKey(Struct, frozen=True):
    """``line`` has the format of ``authorized_keys``, ``fingerprint`` that of ssh-keygen -l."""

    line: str
    fingerprint: str


class PrivateKeyGiven(TextUnreadable):
    """The text has a private key instead of a public one."""


def parse_public_key(text: str) -> PublicKey:
    """Return the one key in a text. Raises TextUnreadable, whose reason never repeats the key."""
    text = with_line_feeds(without_boms(text)).translate(_CLEAN).strip()
    if _PRIVATE.search(text):
        raise PrivateKeyGiven(
            "is a private key: specify the public key instead (ssh-keygen -y -f FILE)"
        )
    blocks = _RFC4716.findall(text)
    if blocks:
        _check_one([f"block {number}" for number in range(1, len(blocks) + 1)])
        return _from_block(blocks[0])
    for beginning, reason in _CONVERSIONS:
        if beginning in text:
            raise TextUnreadable(reason)
    lines = [(n, line.strip()) for n, line in enumerate(text.split("\n"), start=1)]
    lines = [(n, line) for n, line in lines if line and not line.startswith("#")]
    if not lines:
        raise TextUnreadable("contains no key: it must be one line with a type and the key")
    if len(lines) == 1:
        return _from_line(lines[0][1])
    _check_one([f"line {n}" for n, line in lines if _begins_key(line)])
    return _from_broken([line for _, line in lines], lines[1][0])


def _check_one(places: list[str]) -> None:
    if len(places) > 1:
        listed = ", ".join(places[:10]) + (", …" if len(places) > 10 else "")
        raise TextUnreadable(
            f"contains {len(places)} keys ({listed}), but only one is allowed: add each under its "
            "own name"
        )


def _begins_key(line: str) -> bool:
    words = itertools.pairwise(line.translate(_PLAIN).split())
    return any(_is_type(word) and after.startswith("AAAA") for word, after in words)


def _from_broken(lines: list[str], second: int) -> PublicKey:
    """Return the key of a line that a mail program has broken; ``second`` is its second line's
    number.
    """
    if _tried(lines[0]) is not None:
        raise TextUnreadable(
            f"line {second} is not part of a key: specify only the line with the key"
        )
    return _tried("".join(lines)) or _from_line(" ".join(lines))


def _tried(line: str) -> PublicKey | None:
    try:
        return _from_line(line)
    except TextUnreadable:
        return None


def _from_line(line: str) -> PublicKey:
    if line[0] == line[-1] and line[0] in "\"'" and len(line) > 1:
        line = line[1:-1].strip()
    # One character replaces one, so that the comment can be cut out of the original text.
    plain = line.translate(_PLAIN)
    options = ""
    words = plain.split(None, 2)
    if words and not _is_type(words[0]):
        head = _HEAD.match(plain)
        if head is not None and _is_type(head[2].split(" ")[0]):
            options = head[1]
            _check_options(options)
            words = head[2].split(None, 2)
    if len(words) < 2 or not _is_type(words[0]):
        raise TextUnreadable(
            f"must be one line: a type ({', '.join(sorted(_FIELDS))}), the key, and optionally a "
            "comment"
        )
    kind = words[0]
    if kind not in _FIELDS:
        raise TextUnreadable(_why_not(kind))
    comment = line[len(line) - len(words[2]) :] if len(words) > 2 else ""
    return _checked(kind, _decoded(words[1]), options, comment)


def _from_block(block: str) -> PublicKey:
    """Return the key in the lines between the first and the last of RFC 4716."""
    headers, body = {}, []
    for line in block.replace("\\\n", "").split("\n"):
        name, colon, value = line.partition(":")
        if colon:
            headers[name.strip().lower()] = value.strip().strip('"')
        else:
            body.append(line.strip())
    blob = _decoded("".join(body))
    kind = blob[4 : 4 + int.from_bytes(blob[:4], "big")].decode("ascii", "replace")
    if kind not in _FIELDS:
        raise TextUnreadable(_why_not(kind))
    return _checked(kind, blob, "", headers.get("comment", ""))


def _is_type(word: str) -> bool:
    return word in _FIELDS or word in _REFUSED or word.endswith("-cert-v01@openssh.com")


def _why_not(kind: str) -> str:
    if kind.endswith("-cert-v01@openssh.com"):
        return "is a certificate: specify its key instead (the .pub file without -cert)"
    return _REFUSED.get(kind, f"the key is truncated, or of an unknown type: {kind[:40]!r}")


def _check_options(options: str) -> None:
    at = 0
    while at < len(options):
        option = _OPTION.match(options, at)
        if option is None or not _OPTIONS.fullmatch(option[1]):
            name = options[at:].partition("=")[0][:40]
            raise TextUnreadable(
                f"{name!r} before the key is not a valid option, so sshd would ignore the line: "
                "correct or delete it"
            )
        at = option.end()


def _decoded(word: str) -> bytes:
    """Return the decoded base64 text; missing equals signs at its end are no fault."""
    strange = re.search(r"[^A-Za-z0-9+/=]", word)
    if strange is not None:
        shown = f"{strange[0]!r} (U+{ord(strange[0]):04X})"
        raise TextUnreadable(f"the key is not base64: it has {shown}: copy the whole key again")
    bare = word.rstrip("=")
    try:
        return base64.b64decode(bare + "=" * (-len(bare) % 4), validate=True)
    except ValueError:
        raise TextUnreadable(_CUT_OFF) from None


def _checked(kind: str, blob: bytes, options: str, comment: str) -> PublicKey:
    """Return a key that has all fields of its type, with valid values (RFC 4253, 6.6)."""
    named, *parts = _parts(blob) or (b"",)
    if named != kind.encode():
        shown = named[:40].decode("ascii", "replace")
        raise TextUnreadable(
            f"the key has the type {shown!r}, but the line says {kind}: copy it again"
        )
    if len(parts) != len(_FIELDS[kind]):
        raise TextUnreadable(_CUT_OFF)
    if not all(fits(part) for fits, part in zip(_FIELDS[kind], parts, strict=True)):
        raise TextUnreadable(f"the key is damaged, and not a valid {kind} key: copy it again")
    if kind == "ssh-rsa" and (bits := int.from_bytes(parts[1], "big").bit_length()) < RSA_BITS_MIN:
        raise TextUnreadable(
            f"is an RSA key of {bits} bits, but sshd accepts none below {RSA_BITS_MIN}: {_NEW_KEY}"
        )
    comment = " ".join("".join(c if c.isprintable() else " " for c in comment).split())
    words = (options, kind, base64.b64encode(blob).decode(), comment)
    digest = base64.b64encode(hashlib.sha256(blob).digest()).rstrip(b"=").decode()
    return PublicKey(" ".join(word for word in words if word), f"SHA256:{digest}")


def _parts(blob: bytes) -> list[bytes]:
    """Return the fields of a key. Raises TextUnreadable for one that is cut off."""
    parts = []
    at = 0
    while at < len(blob):
        end = at + 4 + int.from_bytes(blob[at : at + 4], "big")
        if end > len(blob):
            raise TextUnreadable(_CUT_OFF)
        parts.append(blob[at + 4 : end])
        at = end
    return parts


_CUT_OFF = "the key is truncated: copy the whole line again"

Fits = Callable[[bytes], bool]


def _has_length(count: int) -> Fits:
    return lambda part: len(part) == count


def _is(text: str) -> Fits:
    return lambda part: part == text.encode()


def _is_some(part: bytes) -> bool:
    return len(part) > 0


def _curve(name: str, point_bytes: int) -> tuple[Fits, Fits]:
    return _is(name), lambda part: len(part) == point_bytes and part[0] == 4


def _fields() -> Iterator[tuple[str, tuple[Fits, ...]]]:
    """Yield each type that sshd accepts, with checks of a key's further fields."""
    yield "ssh-ed25519", (_has_length(32),)
    yield "ssh-rsa", (_is_some, _is_some)
    for name, point_bytes in (("nistp256", 65), ("nistp384", 97), ("nistp521", 133)):
        yield f"ecdsa-sha2-{name}", _curve(name, point_bytes)
    yield "sk-ssh-ed25519@openssh.com", (_has_length(32), _is_some)
    yield "sk-ecdsa-sha2-nistp256@openssh.com", (*_curve("nistp256", 65), _is_some)


_FIELDS = dict(_fields())
_REFUSED = {
    "ssh-dss": f"is a DSA key, which OpenSSH has not accepted since 7.0: {_NEW_KEY}",
    "rsa-sha2-256": "begins with the name of a signature algorithm: write ssh-rsa instead",
    "rsa-sha2-512": "begins with the name of a signature algorithm: write ssh-rsa instead",
}
