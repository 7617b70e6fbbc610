"""Finds the API server and the credentials, in kubeconfig files or a pod's service account."""

from __future__ import annotations

import base64
import json
import os
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from urllib.parse import urlsplit

import yaml
from msgspec import Struct

from sdk.connection import tls_context
from sdk.errors import InvalidArgument
from sdk.objects import Fields

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
PLUGIN_LIMIT_S = 30.0
# Plugins have caches of their own, so asking again is cheaper than tracking expiry.
PLUGIN_PERIOD_S = 60.0
_UNSUPPORTED = {
    "insecure-skip-tls-verify": "name the server's CA in certificate-authority",
    "proxy-url": "connect directly",
    "auth-provider": "use a token, a client certificate or an exec plugin",
    "username": "use a token, a client certificate or an exec plugin",
    "as": "use the credentials of that account",
}


class Access(Struct, frozen=True, kw_only=True):
    """``token`` is called for each request, since tokens rotate; it may return an empty one."""

    server: str
    server_name: str = ""
    tls: ssl.SSLContext
    token: Callable[[], str]


def find_access(file: Path | None, context: str, environ: Mapping[str, str]) -> Access:
    """Look where kubectl does, and then for a service account. Raises InvalidArgument."""
    listed = [Path(path) for path in environ.get("KUBECONFIG", "").split(os.pathsep) if path]
    usual = listed or [Path(environ.get("HOME", "/")) / ".kube/config"]
    files = [file] if file else [path for path in usual if path.exists()]
    try:
        if files:
            return _from_files(files, context, environ)
        if host := environ.get("KUBERNETES_SERVICE_HOST"):
            host = f"[{host}]" if ":" in host else host
            return Access(
                server=f"https://{host}:{environ.get('KUBERNETES_SERVICE_PORT', '443')}",
                tls=_trusting((SERVICE_ACCOUNT / "ca.crt").read_bytes()),
                token=lambda: (SERVICE_ACCOUNT / "token").read_text().strip(),
            )
    except yaml.YAMLError as error:  # Its message would quote the line, which may be a key.
        raise InvalidArgument(
            "the kubeconfig is not valid YAML", "try kubectl config view"
        ) from error
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise InvalidArgument(
            f"cannot use the credentials for Kubernetes: {error}", "try kubectl config view"
        ) from error
    raise InvalidArgument(
        f"there is no kubeconfig at {', '.join(map(str, usual))}, and no service account",
        "name one with --kubeconfig",
    )


def _from_files(files: list[Path], context: str, environ: Mapping[str, str]) -> Access:
    """As in kubectl, the first file with a name wins, and paths are relative to their file."""
    documents = [(file.parent, yaml.safe_load(file.read_bytes()) or {}) for file in files]

    def entry(kind: str, name: str) -> tuple[Path, Fields]:
        for directory, document in documents:
            for item in document.get(f"{kind}s") or ():
                if item["name"] == name:
                    return directory, item.get(kind) or {}
        raise InvalidArgument(
            f"the kubeconfig has no {kind} {name!r}", "choose a context with --kube-context"
        )

    current = (document.get("current-context") for _, document in documents)
    _, chosen = entry("context", context or next(filter(None, current), ""))
    cluster_at, cluster = entry("cluster", chosen["cluster"])
    user_at, user = entry("user", chosen["user"]) if chosen.get("user") else (cluster_at, {})
    used = [key for key in _UNSUPPORTED if cluster.get(key) or user.get(key)]
    faults = [f"{key} is not supported: {_UNSUPPORTED[key]}" for key in used]
    server = urlsplit(cluster.get("server", ""))
    if server.scheme != "https" or not server.hostname or server.port == 0:
        faults.append("its server must be an https:// URL")
    if faults:
        raise InvalidArgument(f"cannot use the kubeconfig: {'; '.join(faults)}")
    tls = _trusting(_content(cluster, "certificate-authority", cluster_at))
    if certificate := _content(user, "client-certificate", user_at):
        with tempfile.NamedTemporaryFile() as pair:  # The ssl module reads only files.
            pair.write(certificate + b"\n" + _content(user, "client-key", user_at))
            pair.flush()
            tls.load_cert_chain(pair.name, password="")
    return Access(
        server=cluster["server"],
        server_name=cluster.get("tls-server-name", ""),
        tls=tls,
        token=_token_source(user, user_at, environ),
    )


def _content(entry: Fields, key: str, directory: Path) -> bytes:
    if data := entry.get(f"{key}-data"):
        return base64.b64decode(data)
    return Path(directory, entry[key]).read_bytes() if entry.get(key) else b""


def _trusting(ca: bytes) -> ssl.SSLContext:
    return tls_context(ca.decode("ascii", "ignore"))


def _token_source(user: Fields, directory: Path, environ: Mapping[str, str]) -> Callable[[], str]:
    if user.get("tokenFile"):
        return lambda: Path(directory, user["tokenFile"]).read_text().strip()
    if user.get("exec") and not user.get("token"):
        return _Plugin(user["exec"], directory, environ)
    return lambda: str(user.get("token") or "")


class _Plugin:
    """Gets a token from a credential plugin, which cannot ask the user. Raises OSError."""

    def __init__(self, settings: Fields, directory: Path, environ: Mapping[str, str]) -> None:
        program = settings["command"]
        self._command = [directory.absolute() / program if "/" in program else program]
        self._command += settings.get("args") or ()
        request = {
            "apiVersion": settings["apiVersion"],
            "kind": "ExecCredential",
            "spec": {"interactive": False},
        }
        self._environ = {
            **{name: value for name, value in environ.items() if name != "NOVACRON_TOKEN"},
            **{variable["name"]: variable["value"] for variable in settings.get("env") or ()},
            "KUBERNETES_EXEC_INFO": json.dumps(request),
        }
        self._token, self._until_s = "", 0.0

    def __call__(self) -> str:
        if time.monotonic() >= self._until_s:
            try:
                printed = subprocess.check_output(
                    self._command,
                    env=self._environ,
                    stdin=subprocess.DEVNULL,
                    timeout=PLUGIN_LIMIT_S,
                )
                self._token = json.loads(printed)["status"]["token"]
            except (subprocess.SubprocessError, ValueError, LookupError, TypeError) as error:
                raise OSError(f"the plugin {self._command[0]} has returned no token") from error
            self._until_s = time.monotonic() + PLUGIN_PERIOD_S
        return self._token
