"""Loads the API's endpoints, CA and token from saved logins (contexts) and the environment.

The file (``~/.config/novacron/config.toml``, mode 0600) is replaced atomically, under a lock: two
commands may change it at the same time. The environment
overrides it: ``NOVACRON_CONTEXT``, ``NOVACRON_ENDPOINT`` (URLs, separated by commas),
``NOVACRON_TOKEN``, ``NOVACRON_CA`` (a file) and ``NOVACRON_TENANT``.
"""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Iterator, Mapping
from datetime import datetime
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.cli.core.errors import CliError, NotLoggedIn, from_sdk
from sdk import connection
from sdk.connection import Endpoint
from sdk.errors import InvalidArgument
from shared.errors import TextUnreadable
from shared.runtime import durable_files
from shared.text.documents import parse_toml
from shared.text.pem import certificates
from shared.text.text_files import read_bytes, read_text

DEFAULT_CONTEXT = "default"
# A token is about a hundred characters; anything much longer is the wrong file.
TOKEN_LENGTH_MAX = 1000
# As long as a tenant's name or id can be.
TENANT_LENGTH_MAX = 63
# The tenant that stands for all of them, in lists.
EVERY_TENANT = "*"
LOGIN = "novacron login --endpoint URL --ca FILE --user NAME, --provider NAME, or --token-file FILE"
LOGIN_THERE = "novacron login --user NAME, --provider NAME, or --token-file FILE"


class SavedLogin(Struct, frozen=True, forbid_unknown_fields=True):
    """A user's login: the refresh token renews the access token before ``expires_at``.

    ``expires_at`` is by the clock of this machine.
    """

    user: str
    access_token: str
    expires_at: datetime
    refresh_token: str


class ClientContext(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The login for one cluster; ``ca`` is PEM, and empty means the system's certificates.

    Either a ``token`` or a user's ``login`` proves who sends a request. ``tenant`` is the name or
    id of the one to work in; empty for the account's own. Commands of 0.4 can read the file as long
    as no login has a field that they do not know, so fields with their default are left out.
    """

    endpoints: tuple[str, ...] = ()
    ca: str = ""
    token: str = ""
    tenant: str = ""
    login: SavedLogin | None = None


class ConfigFile(Struct, frozen=True, forbid_unknown_fields=True):
    current: str = DEFAULT_CONTEXT
    contexts: dict[str, ClientContext] = {}


def config_path(environ: Mapping[str, str]) -> Path:
    base = environ.get("XDG_CONFIG_HOME")
    root = Path(base) if base else Path(environ.get("HOME", "/")) / ".config"
    return root / "novacron" / "config.toml"


def load_config(path: Path) -> ConfigFile:
    """Read the file; a missing file counts as empty. Raises CliError if it is invalid."""
    if not path.exists():
        return ConfigFile()
    try:
        return msgspec.convert(parse_toml(read_text(path), str(path)), ConfigFile)
    except (TextUnreadable, msgspec.ValidationError) as error:
        raise CliError(f"cannot read {path}: {error}", "correct it, or delete it and log in") from (
            error
        )


# The file holds tokens.
FILE_MODE = 0o600


def save_config(path: Path, config: ConfigFile) -> None:
    """Replace the file atomically; other users cannot read it."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    data = msgspec.toml.encode(config)
    durable_files.replace(path, data, FILE_MODE)


@contextlib.contextmanager
def changing(path: Path) -> Iterator[ConfigFile]:
    """Yield the file's content; until the end of the block no other command changes it."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with path.with_suffix(".lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield load_config(path)


def with_context(config: ConfigFile, name: str, context: ClientContext) -> ConfigFile:
    return replace(config, contexts={**config.contexts, name: context})


def remember(path: Path, name: str, context: ClientContext) -> None:
    """Save a login under a name and make it the current one."""
    with changing(path) as config:
        save_config(path, replace(with_context(config, name, context), current=name))


def forget(path: Path, name: str, context: ClientContext, before: str) -> None:
    """Remove a login, unless another one took its name, and make ``before`` current again."""
    with changing(path) as config:
        if config.contexts.get(name) != context:
            return
        others = {each: known for each, known in config.contexts.items() if each != name}
        current = before if config.current == name else config.current
        save_config(path, ConfigFile(current=current, contexts=others))


def chosen_name(config: ConfigFile, environ: Mapping[str, str], chosen: str | None = None) -> str:
    """Return the name of the login to use. Raises NotLoggedIn if the chosen one does not exist."""
    name = chosen or environ.get("NOVACRON_CONTEXT") or ""
    if name and name not in config.contexts:
        known = ", ".join(sorted(config.contexts)) or "none"
        raise NotLoggedIn(f"there is no saved login {name!r} (saved: {known})", LOGIN)
    return name or config.current


def effective_context(
    environ: Mapping[str, str], chosen: str | None = None, tenant: str | None = None
) -> ClientContext:
    """Return the chosen or current context, with the environment's overrides and a ``tenant``.

    Raises NotLoggedIn without an endpoint or a token, CliError for an unreadable CA file.
    """
    config = load_config(config_path(environ))
    context = config.contexts.get(chosen_name(config, environ, chosen), ClientContext())
    endpoints = environ.get("NOVACRON_ENDPOINT")
    ca_file = environ.get("NOVACRON_CA")
    token = environ.get("NOVACRON_TOKEN")
    context = ClientContext(
        endpoints=tuple(endpoints.split(",")) if endpoints else context.endpoints,
        ca=read_ca(Path(ca_file)) if ca_file else context.ca,
        token=check_token(token, "NOVACRON_TOKEN") if token else context.token,
        tenant=check_tenant(tenant or environ.get("NOVACRON_TENANT") or context.tenant),
        login=None if token else context.login,
    )
    if not context.endpoints:
        raise NotLoggedIn("not logged in: no endpoint is set", LOGIN)
    if not (context.token or context.login):
        raise NotLoggedIn("not logged in", LOGIN_THERE)
    return context


def read_ca(path: Path) -> str:
    """Return only the PEM certificates of a file, without other text in it. Raises CliError."""
    try:
        return "".join(certificates(read_bytes(path), str(path)))
    except TextUnreadable as error:
        raise CliError(f"cannot read the CA certificate: {error}") from error


def check_token(text: str, source: str) -> str:
    """Return the token in ``text``. Raises CliError, which never contains the token.

    A line break or control character in the token could inject HTTP headers.
    """
    token = text.strip()
    if not 0 < len(token) <= TOKEN_LENGTH_MAX or not token.isascii() or not token.isprintable():
        raise CliError(
            f"{source} does not contain a token",
            "use the file admin.token that `novacron init` wrote",
        )
    if " " in token:
        raise CliError(f"{source} contains more than a token", "a token has no spaces")
    return token


def check_tenant(text: str) -> str:
    """Return a tenant's name or id, or nothing. Raises CliError for what can be neither.

    A line break in it could inject HTTP headers.
    """
    plain = text.isascii() and text.isprintable() and " " not in text
    if len(text) > TENANT_LENGTH_MAX or not plain:
        raise CliError(
            f"{text[:TENANT_LENGTH_MAX]!r} is not the name of a tenant",
            "use the name that `novacron whoami` or `novacron tenant ls` shows",
        )
    return text


def parse_endpoint(url: str) -> Endpoint:
    """Parse ``https://name[:port]``. Raises CliError for anything else."""
    try:
        return connection.parse_endpoint(url)
    except InvalidArgument as error:
        raise from_sdk(error) from error
