"""`./dev demo`: three real nodes, the story, and a cluster to play with until Ctrl-C."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.login_link import browser_step
from standalone.first_template import make_first_template
from tests.lab import layout, signals
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.debian_guest import BOOT_LIMIT_S, make_debian_vm
from tests.lab.layout import KEPT_LOG_DIR, LabError
from tests.lab.novacron import Novacron
from tests.lab.state import LabState, login_lines
from tests.lab.story import Plugs, Story

Say = Callable[[str], None]


def run_demo(say: Say, *, once: bool, debian: bool) -> int:
    """Build a lab, tell the story in it and, unless ``once``, keep it until Ctrl-C."""
    started = time.monotonic()
    lab = Lab(LabPlan(), say)
    say("building a control plane and three nodes on this machine (Ctrl-C removes all of it)")
    try:
        built = lab.up()
        say(f"the cluster is up after {time.monotonic() - started:.1f} s")
        tell(built, lab, _tell_line)
        if debian:
            _show_debian(built, say)
        show_access(built, f"{built.api[0]} (CA {built.ca}, token in {built.token})")
        if not once:
            _tell_line("\nIt stays up until Ctrl-C.")
            wait_for_the_end()
    except CliError as error:
        raise LabError(f"the API: {error}; the logs are in {KEPT_LOG_DIR}") from error
    finally:
        say("removing the cluster")
        lab.down()
        say("nothing is left")
    return 0


def tell(cluster: LabState, plugs: Plugs, say: Say) -> None:
    """Tell the story with its summary; both demos end in this."""
    started = time.monotonic()
    with closing(LabApi.of(cluster)) as api:
        story = Story(api, Novacron(cluster), plugs, say)
        story.tell()
    say(f"\n== Summary, after {time.monotonic() - started:.1f} s of story")
    for line in [*story.summary(), *REMARKS]:
        say(line)


REMARKS: Sequence[str] = (
    "times run from the request to the end of its operation, as a client sees them",
    "the VMs of an unreachable node wait until it is confirmed off: see docs/node-loss.md",
)


def wait_for_the_end() -> None:
    """Return at Ctrl-C or SIGTERM."""
    try:
        while True:
            signal.pause()
    except signals.Interrupted:
        return


def show_access(cluster: LabState, place: str) -> None:
    """Print how to use the cluster from a shell and from a browser; both demos end in this."""
    _tell_line(f"\n== Yours now: {place}")
    for line in (*login_lines(cluster), "novacron vm ls", "novacron node ls", "novacron top"):
        _tell_line(f"  {line}")
    with closing(LabApi.of(cluster)) as api:
        make_first_template(api.client)
        _tell_line(browser_step(api.client))


def _show_debian(built: LabState, say: Say) -> None:
    """Have a VM that one can log in to; its image is built once per machine."""
    say("making a Debian VM: its image takes some minutes the first time")
    shell = make_debian_vm(Novacron(built), layout.STATE_DIR / "debian-key")
    say("waiting for it to boot, which takes minutes without KVM")
    shell.wait_reachable(BOOT_LIMIT_S)
    said = shell.run(". /etc/os-release; echo $PRETTY_NAME on $(uname -r)").strip()
    _tell_line(f"\n== {shell.address} says over SSH: {said}")
    _tell_line(f"  ssh -i {shell.key_file} {shell.user}@{shell.address}")


def _tell_line(text: str) -> None:
    print(text, flush=True)
