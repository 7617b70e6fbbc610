"""Runs the vault, the backup server: it stores and restores VM backups with borg."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import os
import secrets
from collections.abc import Callable, Iterator
from pathlib import Path

from shared.errors import ConfigInvalid, FieldError
from shared.runtime.clock import SystemClock
from shared.runtime.config import load_config
from shared.runtime.daemon import Command, CommandFunctions, Verb, VerbFunctions, run_daemon
from shared.runtime.durable_files import replace
from shared.runtime.log import set_log_level, set_up_logging
from shared.runtime.reload import Reload
from shared.runtime.systemd import Systemd
from shared.runtime.tasks import run_until_asked_to_stop
from shared.text.machine_addresses import listening_at
from shared.transport.tls import load_material
from vault.config import VaultConfig, check_identity, reached_at, tls_files
from vault.engines import Engines
from vault.listener import Listener
from vault.service import VaultService
from vault.target_files import SECRET_MODE

log = logging.getLogger(__name__)

DEFAULT_CONFIG = Path("/etc/novacron/vault.toml")
CHANGEABLE = {"log_level": lambda config: set_log_level(config.log_level)}
# The timeouts of targets and running jobs are minutes long.
CLEANUP_PERIOD_S = 10.0


def _join() -> VerbFunctions[VaultConfig]:
    from vault import join

    return join.add_arguments, join.join


def _doctor() -> VerbFunctions[VaultConfig]:
    from vault import doctor

    return doctor.add_arguments, doctor.diagnose


def _ls() -> CommandFunctions:
    from vault import recovery

    return recovery.add_ls_arguments, recovery.ls


def _extract() -> CommandFunctions:
    from vault import recovery

    return recovery.add_extract_arguments, recovery.extract


def _fetch() -> CommandFunctions:
    from vault.copies import fetch

    return fetch.add_arguments, fetch.fetch


VERBS = (
    Verb(name="join", about="join this vault to a cluster, with a join token", load=_join),
    Verb(name="doctor", about="diagnose problems with this vault", load=_doctor),
)
COMMANDS = (
    Command(name="ls", about="list the backups in a target, without a cluster", load=_ls),
    Command(
        name="extract",
        about="extract the disks of a backup to files, without a cluster",
        load=_extract,
    ),
    Command(name="fetch", about="download a target from a bucket, without a cluster", load=_fetch),
)


def main() -> None:
    run_daemon("novacron-vault", __doc__, DEFAULT_CONFIG, _load, _run, VERBS, COMMANDS)


def _load(path: Path) -> VaultConfig:
    config = load_config(path, VaultConfig, os.environ)
    check_identity(config)
    if config.clouds.hosts:
        from shared.providers.origins import checked_origins

        checked_origins(config.clouds)
    return config


def _run(config: VaultConfig, load: Callable[[], VaultConfig]) -> None:
    set_up_logging(config.log_level, os.environ)
    asyncio.run(serve(config, load))


async def serve(config: VaultConfig, load: Callable[[], VaultConfig]) -> None:
    """Serve until a signal stops the process. Restores go on with the next one."""
    systemd, clock, tls = Systemd(os.environ), SystemClock(), tls_files(config)
    load_material(tls.ca, tls.certificate, tls.key)  # raises with every fault at once
    state_dir = config.state_dir.absolute()
    with _only_one(state_dir):
        engines = Engines(state_dir / "borg", _holder(state_dir), state_dir / ".ssh")
        vault = VaultService(engines, state_dir, config.min_age_days, clock, config.clouds)
        listener = Listener(vault, tls, clock)
        listener.start(listening_at(config.listen, reached_at(config)[0]))
        log.info("serving", extra={"vault": config.name})
        systemd.serving("stores backups")
        try:
            await run_until_asked_to_stop(
                systemd.stay_alive(), _clean_up(vault), on_hangup=Reload(config, load, CHANGEABLE)
            )
        finally:
            systemd.ending()
            listener.stop()
            vault.sources.stop()
            vault.copies.stop()
            engines.stop()


async def _clean_up(vault: VaultService) -> None:
    while True:
        vault.watch.check_due()
        await asyncio.to_thread(vault.clean_up)
        await asyncio.sleep(CLEANUP_PERIOD_S)


@contextlib.contextmanager
def _only_one(state_dir: Path) -> Iterator[None]:
    """Keep a second vault from using the same directory. Raises ConfigInvalid."""
    state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (state_dir / "lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            fault = FieldError(
                "/state_dir", "in_use", f"another vault is already using {state_dir}"
            )
            raise ConfigInvalid("of the vault", (fault,)) from error
        yield


def _holder(state_dir: Path) -> str:
    """Return the name of this vault in borg's locks; each vault has made up its own."""
    path = state_dir / "holder"
    if not path.exists():
        replace(path, f"novacron-{secrets.token_hex(8)}".encode(), SECRET_MODE)
    return path.read_text(encoding="ascii")


if __name__ == "__main__":
    main()
