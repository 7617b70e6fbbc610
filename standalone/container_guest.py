"""Builds the kernel and initrds of container VMs and helpers; the cluster runs without them too."""

from __future__ import annotations

import subprocess
import threading
from pathlib import Path

from shared.parts.containers import HELPER_INITRD, INITRD, KERNEL
from standalone.layout import SYSTEM, Layout
from standalone.parts import ENVIRONMENT
from standalone.programs import Notify, as_user

# Also the agent of a user other than root reads this directory.
ARTEFACT_DIR = SYSTEM.data_dir / "artefacts"
# For a download of 40 MB, and twenty seconds of work.
BUILD_LIMIT_S = 300
_TIMED_OUT = 124


def build_in_background(layout: Layout, python: Path, tell: Notify) -> None:
    """Start the build, which ends with this process at the latest."""
    threading.Thread(target=build, args=(layout, python, tell), daemon=True).start()


def build(layout: Layout, python: Path, tell: Notify) -> None:
    """Build the files if they are missing or outdated; a failure is reported in one line."""
    command = (str(python), "-P", "-m", "agent.containers", str(ARTEFACT_DIR))
    remedy = f"sudo apt update && sudo {' '.join(command)}"
    failure = _run(command) if layout.is_system else "only root can build them"
    if not failure:
        return
    if not all((ARTEFACT_DIR / name).exists() for name in (KERNEL, INITRD)):
        effect = "container VMs and `backup files` cannot run yet, without a kernel and initrds"
    elif not (ARTEFACT_DIR / HELPER_INITRD).exists():
        effect = f"`backup files` cannot run yet, without {HELPER_INITRD}"
    elif layout.is_system:
        effect = "container VMs and `backup files` keep their previous kernel and initrds"
    else:
        return
    tell(f"{effect} ({failure}): {remedy}")


def _run(command: tuple[str, ...]) -> str:
    """Return why the command has failed, or an empty string."""
    # timeout also ends apt, at the limit or when this process ends.
    limited = (*as_user("", "--pdeathsig=TERM"), "timeout", "-k", "5", str(BUILD_LIMIT_S))
    try:
        with subprocess.Popen(
            (*limited, "nice", *command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=ENVIRONMENT,
            cwd="/",
            text=True,
        ) as process:
            try:
                _, errors = process.communicate()
            finally:
                process.terminate()
    except OSError as error:
        return str(error)
    if process.returncode == _TIMED_OUT:
        return f"the build took more than {BUILD_LIMIT_S} s"
    if process.returncode:
        reason = errors.partition("\n")[0].removeprefix("cannot build all artefacts: ")
        return reason or f"the build exited with status {process.returncode}"
    return ""
