"""Builds the kernel and initrd of container VMs, if it can; the cluster also runs without them."""

from __future__ import annotations

import subprocess
import threading
from pathlib import Path

from shared.parts.containers import INITRD, KERNEL
from standalone.layout import SYSTEM, Layout
from standalone.parts import ENVIRONMENT
from standalone.programs import Notify, as_user

# Also the agent of a user other than root reads this directory.
ARTEFACT_DIR = SYSTEM.data_dir / "artefacts"
# For a download of 30 MB, and ten seconds of work.
BUILD_LIMIT_S = 120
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
        tell(f"container VMs cannot run yet, without a kernel and initrd ({failure}): {remedy}")
    elif layout.is_system:
        tell(f"container VMs keep their previous kernel and initrd ({failure}): {remedy}")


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
        reason = errors.partition("\n")[0].split("container VMs: ")[-1]
        return reason or f"the build exited with status {process.returncode}"
    return ""
