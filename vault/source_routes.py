"""Finds the way to an import source: its URL, its host key, and the options for ssh."""

from __future__ import annotations

import hashlib
import http.client
import os.path
import re
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

import msgspec

from shared.errors import FieldError, SourceFailed, SourceUnreachable, Unavailable, ValidationFailed
from shared.messages.source_calls import HostKeyRead
from shared.parts.cloud_instance import Account
from shared.parts.import_sources import CERTIFICATE_KEY, SourcePlace
from shared.providers.settings import CloudSettings
from shared.runtime import durable_files
from vault.engine.order_types import Route
from vault.engines import KEY_NAME, SSH_LIMITS, make_missing_key
from vault.locations import check_ids
from vault.target_files import SECRET_MODE
from vault.vsphere import tls

DEFAULT_USER, DEFAULT_PORT = "root", 22
SCAN_LIMIT_S = 5
# ssh takes a word that begins with a hyphen for an option.
_URL = re.compile(
    r"(?P<kind>proxmox|libvirt|files)://(?:(?P<user>[A-Za-z0-9_][A-Za-z0-9_.-]*)@)?"
    r"(?:(?P<name>[A-Za-z0-9][A-Za-z0-9._-]*)|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])"
    r"(?::(?P<port>[0-9]{1,5}))?(?P<directory>/[^\0-\x1f]*)?"
)
VSPHERE, HTTPS_PORT = "vsphere://", 443
_VSPHERE_URL = re.compile(
    r"vsphere://(?P<user>[^\0- :/]+)@(?:(?P<name>[A-Za-z0-9._-]+)|\[(?P<ipv6>[0-9A-Fa-f:.]+)\])"
    r"(?::(?P<port>[0-9]{1,5}))?(?:/(?:sdk)?)?"
)
# Best first.
_KEY_TYPES = ("ed25519", "ecdsa", "rsa")
_HOST_KEY = re.compile(r"(?:ssh-ed25519|ecdsa-sha2-nistp[0-9]{3}|ssh-rsa) [A-Za-z0-9+/=]{16,4096}")
_ALIAS = "novacron-source"
_OPTIONS = (
    # No file of this machine adds a key that counts, or a connection that is shared.
    *("-F", os.devnull, f"-oGlobalKnownHostsFile={os.devnull}", f"-oHostKeyAlias={_ALIAS}"),
    *("-oStrictHostKeyChecking=yes", "-oUpdateHostKeys=no", "-oCheckHostIP=no"),
    *("-oIdentitiesOnly=yes", "-oIdentityAgent=none", "-T", "-enone"),
    # With the AES instructions of any server it takes a fraction of the default's processor time.
    "-oCiphers=^aes128-gcm@openssh.com",
)


class SourceUrl(NamedTuple):
    kind: str
    user: str
    address: str
    port: int
    directory: str


def parse_url(url: str) -> SourceUrl:
    """Raises ValidationFailed."""
    found = _URL.fullmatch(url)
    if found is not None:
        directory = found["directory"] or ""
        port = int(found["port"] or DEFAULT_PORT)
        fits = bool(directory) if found["kind"] == "files" else directory in ("", "/")
        if fits and 0 < port < 65536:
            address = found["name"] or found["ipv6"]
            user = found["user"] or DEFAULT_USER
            return SourceUrl(found["kind"], user, address, port, os.path.normpath(directory or "/"))
    message = (
        f"{url[:200]!r} must be one of proxmox://user@name, libvirt://user@name and "
        "files://user@name/directory"
    )
    raise ValidationFailed((FieldError("/url", "bad_format", message),))


class SourceRoutes:
    """``directory`` has the vault's ssh key, and a file for each host key that it was given."""

    def __init__(self, directory: Path, clouds: CloudSettings | None = None) -> None:
        self._directory, self._clouds = directory, clouds or CloudSettings()

    def find(self, place: SourcePlace) -> Route:
        """Return the route to a source. Raises ValidationFailed, Unavailable."""
        check_ids(source=place.source)
        if place.cloud is not None:
            return self.to_cloud(place.cloud, place.url, place.source)
        if place.url.startswith(VSPHERE):
            return self._to_vsphere(place)
        url = parse_url(place.url)
        if _HOST_KEY.fullmatch(place.host_key) is None:
            message = "is not an SSH host key: expected the key type, a space, and base64"
            raise ValidationFailed((FieldError("/host_key", "bad_format", message),))
        line = self._authorized_line()
        known = self._directory / f"source-{hashlib.sha256(place.host_key.encode()).hexdigest()}"
        try:
            durable_files.replace_text(known, f"{_ALIAS} {place.host_key}\n", SECRET_MODE)
        except OSError as error:
            raise Unavailable(f"the vault cannot write {known}: {error.strerror}") from error
        files = ("-i", str(self._directory / KEY_NAME), f'-oUserKnownHostsFile="{known}"')
        login = ("-l", url.user, "-p", str(url.port), "--", url.address)
        return {
            "url": place.url,
            "ssh": ["ssh", *SSH_LIMITS, *_OPTIONS, *files, *login],
            "local": [],
            "authorized_line": line,
            "place": {"source": place.source, "kind": url.kind, "directory": url.directory},
        }

    def to_cloud(self, account: Account, url: str = "", source: str = "") -> Route:
        """Return the route to a cloud. It has the account's key: never store or log it."""
        clouds = self._clouds
        return {
            "url": url or account.url,
            "ssh": [],
            "local": _local_command("vault.clouds"),
            "authorized_line": "",
            "place": {
                "source": source,
                "account": msgspec.json.encode(account).decode(),
                "hosts": " ".join(clouds.hosts),
                "ca": "" if clouds.ca is None else str(clouds.ca.absolute()),
                "allow_http": "yes" if clouds.allow_http else "",
                "scratch": str(self._directory.with_name("scratch")),
            },
        }

    def read_host_key(self, text: str) -> HostKeyRead:
        """Return the key that a host shows. Raises SourceUnreachable, Unavailable."""
        if text.startswith(VSPHERE):
            return _read_certificate(text)
        url = parse_url(text)
        for key_type in _KEY_TYPES:
            key = _scan(url, key_type)
            if key is not None:
                return HostKeyRead(host_key=key, authorized_line=self._authorized_line())
            try:  # ssh-keyscan does not say why it has found nothing
                socket.create_connection((url.address, url.port), SCAN_LIMIT_S).close()
            except (OSError, UnicodeError) as error:
                reason = getattr(error, "strerror", None) or error
                raise SourceUnreachable(f"{text} cannot be reached: {reason}") from error
        raise SourceUnreachable(f"{text} presents no host key: is {url.port} its SSH port?")

    def _to_vsphere(self, place: SourcePlace) -> Route:
        check_ids(login=place.login)
        url = _vsphere_url(place.url)
        if not place.host_key.startswith(f"{CERTIFICATE_KEY} "):
            message = f"is not a certificate's digest: expected {CERTIFICATE_KEY} and base64"
            raise ValidationFailed((FieldError("/host_key", "bad_format", message),))
        self._directory.mkdir(mode=0o700, exist_ok=True)
        login = {"user": url.user, "password": place.password, "login": place.login}
        server = {"address": url.address, "port": str(url.port), "host_key": place.host_key}
        return {
            "url": place.url,
            "ssh": [],
            "local": _local_command("vault.vsphere"),
            "authorized_line": "",
            "place": {"source": place.source, "marks": str(self._directory), **server, **login},
        }

    def _authorized_line(self) -> str:
        key = self._directory / KEY_NAME
        try:
            make_missing_key(key)
            return f"restrict {Path(f'{key}.pub').read_text('utf-8').strip()}"
        except (OSError, subprocess.SubprocessError) as error:
            raise Unavailable(f"the vault cannot generate its SSH key: {error}") from error


def _local_command(module: str) -> list[str]:
    # It gets nothing of the environment, in which an engine has the target's passphrase.
    packages = f"PYTHONPATH={os.pathsep.join(map(os.path.abspath, sys.path))}"
    return ["env", "-i", packages, sys.executable, "-m", module]


def _vsphere_url(url: str) -> SourceUrl:
    """Raises ValidationFailed."""
    found = _VSPHERE_URL.fullmatch(url)
    if found is None or not 0 < (port := int(found["port"] or HTTPS_PORT)) < 65536:
        message = (
            f"{url[:200]!r} must be vsphere://user@name, such as vsphere://ada@vsphere.local@vc"
        )
        raise ValidationFailed((FieldError("/url", "bad_format", message),))
    return SourceUrl("vsphere", unquote(found["user"]), found["name"] or found["ipv6"], port, "")


def _read_certificate(text: str) -> HostKeyRead:
    """Raises ValidationFailed, SourceUnreachable, SourceFailed."""
    url, context = _vsphere_url(text), tls.pinning()
    try:
        tls.api_versions(url.address, url.port, context, SCAN_LIMIT_S)
    except (tls.NotVsphere, ssl.SSLError, http.client.BadStatusLine):
        raise SourceFailed(f"{text} is neither vCenter nor ESXi: check its name and port") from None
    except (OSError, UnicodeError, http.client.HTTPException) as error:
        reason = getattr(error, "strerror", None) or error
        raise SourceUnreachable(f"{text} cannot be reached: {reason}") from error
    return HostKeyRead(host_key=context.host_key, authorized_line="")


def _scan(url: SourceUrl, key_type: str) -> str | None:
    argv = ("ssh-keyscan", "-T", str(SCAN_LIMIT_S), "-t", key_type, "-p", str(url.port))
    try:
        done = subprocess.run(
            (*argv, "--", url.address),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=3 * SCAN_LIMIT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        remedy = "install openssh-client"
        raise Unavailable(f"the vault cannot run ssh-keyscan ({error}): {remedy}") from error
    keys = (line.partition(" ")[2] for line in done.stdout.decode(errors="replace").splitlines())
    return next((key for key in keys if _HOST_KEY.fullmatch(key)), None)
