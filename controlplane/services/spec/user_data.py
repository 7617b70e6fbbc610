"""Validates cloud-init data as the guest will read it, before the VM is created.

A guest does not report that it ignores its user data. So data that it would ignore is refused here,
with the line. Data in the wrong wrapping (a byte-order mark, gzip, base64, Windows line endings,
the key ``network`` around a network configuration) is unwrapped. Messages never repeat a value,
since some are passwords.

The meaning of the first line is defined by cloud-init's ``handlers`` and cloudbase-init's
``userdata`` page.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from controlplane.services.schemas.requests import USER_DATA_MAX, CloudInit
from shared.errors import FieldError, TextUnreadable
from shared.text.documents import FENCE
from shared.text.text_files import decode_as_is, unpacked, with_line_feeds, without_boms

_CLOUD_CONFIG = "#cloud-config"
# First lines that are followed by YAML, and the YAML's kind; longer ones first. The last is read by
# Alpine's own images (Tiny Cloud).
_YAML_KINDS = (
    ("#cloud-config-archive", "list"),
    (_CLOUD_CONFIG, "mapping"),
    ("#alpine-config", "mapping"),
)
_TEMPLATE = "## template: jinja"
_PLAIN_KINDS = (
    *("#!", "#include", "#cloud-boothook", "#part-handler", "#upstart-job", "#cloud-config-jsonp"),
)
# Windows runs these; its batch files keep their line ends.
_WINDOWS = re.compile(r"rem cmd\b|#ps1|<(?:powershell|script)>")
# Other programs in guests that read the same disk: Talos, Ignition; certificates for Windows.
_OTHERS = re.compile(
    r"(?:---\n)?(?:#.*\n)*(?:version: v1alpha1\b|machine:|apiversion: v1alpha1\b)|"
    r'\{\s*"ignition"|-----begin certificate-----'
)
# cloud-init searches for ``MIME-Version`` in this many bytes.
_MIME_HEAD = 4096
_BASE64 = re.compile(r"[A-Za-z0-9+/\s]{16,}={0,2}\s*")
_MISSPELT = re.compile(r"#+\s*cloud[\s_-]*config\b", re.IGNORECASE)


def as_guest_reads(given: CloudInit) -> CloudInit:
    """Return cloud-init data without the wrapping that a guest would not remove."""
    return replace(
        given,
        user_data=_unwrapped(given.user_data),
        vendor_data=_unwrapped(given.vendor_data),
        network_config=_network_config(_unwrapped(given.network_config)),
    )


def cloud_init_faults(given: CloudInit) -> Iterator[FieldError]:
    """Yield the reasons why a guest would ignore the result of ``as_guest_reads``."""
    for name, check in (
        ("user_data", _check_user_data),
        ("vendor_data", _check_user_data),
        ("network_config", _check_network_config),
    ):
        text = getattr(given, name)
        try:
            if text:
                check(text)
        except TextUnreadable as error:
            yield FieldError(f"/cloud_init/{name}", "unreadable", str(error))


def _unwrapped(text: str) -> str:
    text = without_boms(text)
    if _BASE64.fullmatch(text):
        text = _from_base64(text)
    if not text.strip():
        return ""
    # A YAML document marker (---) above the first line would hide that line from cloud-init.
    text = re.sub(rf"\A\s*---[ \t]*(?=\r?\n{_CLOUD_CONFIG})", "", text)
    return text if _WINDOWS.match(text.lstrip().lower()) else with_line_feeds(text)


def _from_base64(text: str) -> str:
    """Return the decoded text if a guest would read it, else the text itself."""
    try:
        data = unpacked(base64.b64decode("".join(text.split()), validate=True), "", USER_DATA_MAX)
        found = decode_as_is(data, "")
    except (ValueError, TextUnreadable):
        return text
    return found if _kind_of(found) else text


def _kind_of(text: str) -> str:
    """Return the kind of a text by its beginning, as a guest sees it; empty if it is ignored."""
    start = text[:_MIME_HEAD].lstrip().lower()
    if "mime-version:" in start:
        return "text"
    for beginning, kind in ((_TEMPLATE, "template"), *((each, "text") for each in _PLAIN_KINDS)):
        if start.startswith(beginning):
            return kind
    if _WINDOWS.match(start) or _OTHERS.match(start):
        return "text"
    return next((kind for beginning, kind in _YAML_KINDS if start.startswith(beginning)), "")


def _check_user_data(text: str) -> None:
    kind = _kind_of(text)
    if kind == "template":
        rest = text.lstrip().partition("\n")[2]
        # Only the guest can render the template.
        if not _kind_of(rest):
            raise TextUnreadable(_why_ignored(rest, text[: len(text) - len(rest)].count("\n")))
    elif kind in ("mapping", "list"):
        _check_yaml(text, kind)
    elif not kind:
        raise TextUnreadable(_why_ignored(text, 0))


def _check_yaml(text: str, kind: str) -> frozenset[str]:
    """The parser takes a megabyte, which a cluster without cloud-init data does not need."""
    from controlplane.services.spec.yaml_errors import YamlFault, check_yaml

    try:
        return check_yaml(text, kind)
    except YamlFault as fault:
        raise TextUnreadable(str(fault)) from fault


def _why_ignored(text: str, lines_before: int) -> str:
    """Return the reason why cloud-init does not recognize the beginning of a text."""
    lines = text.split("\n")
    first = next((n for n, line in enumerate(lines) if line.strip()), 0)
    at = f"line {lines_before + first + 1}"
    ignored = "otherwise cloud-init ignores the whole text"
    if lines[first].startswith(FENCE):
        return f"{at} is a Markdown fence ({FENCE}): delete it and the last line: {ignored}"
    if _MISSPELT.match(lines[first].strip()):
        return f"{at} must be {_CLOUD_CONFIG}, without spaces: {ignored}"
    if re.match(r"content-type:\s*multipart", lines[first], re.IGNORECASE):
        return f"{at} begins a MIME message without MIME-Version: 1.0: {ignored}"
    if re.match(r"##\s*template:", lines[first], re.IGNORECASE):
        return f"{at} must be {_TEMPLATE}: {ignored}"
    for number, line in enumerate(lines[first + 1 :], start=lines_before + first + 2):
        if line.startswith((_CLOUD_CONFIG, "#!")):
            start = line.split()[0]
            return f"{at} comes before {start} in line {number}, which must come first: {ignored}"
    return (
        f"{at} does not declare the format: begin with {_CLOUD_CONFIG}, or #! and a shell: "
        f"{ignored}"
    )


def _check_network_config(text: str) -> None:
    keys = _check_yaml(text, "mapping")
    if keys and not keys & {"version", "config", "network"}:
        raise TextUnreadable("has no version: write version: 2 above ethernets")


def _network_config(text: str) -> str:
    """Return a network configuration without the top key ``network`` of Netplan's files.

    Before 24.1 cloud-init accepts only the part below this key.
    """
    import yaml

    from controlplane.services.spec.yaml_errors import LOADER

    try:
        if _check_yaml(text, "mapping") != {"network"} or re.search(r"[*&]", text):
            return text
        inner = yaml.load(text, Loader=LOADER)["network"]
        return msgspec.json.encode(inner).decode() + "\n" if isinstance(inner, dict) else text
    except (TextUnreadable, yaml.YAMLError, ValueError, TypeError, RecursionError):
        return text
