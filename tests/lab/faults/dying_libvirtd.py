"""Kills a node's libvirtd between a command to QEMU and the saving of its result."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.lab import runtime
from tests.lab.commands import run
from tests.lab.link import SupervisorLink, wait_until
from tests.lab.nodes import LightNode, entering
from tests.lab.state import anchor_program, libvirtd_program
from tests.lab.supervisor import Program


def make_mortal(node: LightNode, link: SupervisorLink) -> None:
    """Restart a node's libvirtd so that ``dying`` works, until the node's next boot."""
    source, name = Path(__file__).with_suffix(".c"), libvirtd_program(node.name)
    run("gcc", "-shared", "-fPIC", "-o", str(node.directory / "run" / "dying.so"), str(source))
    link.stop(name)
    inside = entering(link.pid_of(anchor_program(node.name)))
    arguments = (*inside, "env", "LD_PRELOAD=/run/dying.so", "/usr/sbin/libvirtd")
    link.start(Program(name=name, arguments=arguments, environment=runtime.environment(Path("/"))))
    node.wait_for_libvirtd(link)


@contextlib.contextmanager
def dying(node: LightNode, *commands: str) -> Iterator[None]:
    """Have libvirtd die once it has sent these QMP commands, which the block must cause.

    If the last one is ``definition``, it dies just before it saves a persistent definition.
    """
    plan = node.directory / "run" / "die-after"
    plan.write_text("".join(f"{command}\n" for command in commands))
    try:
        yield
        wait_until(lambda: not plan.exists(), f"libvirtd to die after {commands}", limit_s=120)
    finally:
        plan.unlink(missing_ok=True)
