"""Copies a file to nodes of the lab as an operator would: with scp, to an sshd on each node.

Keys and host keys are made for the occasion and die with the lab; nothing of the machine's own SSH
is used.
"""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

from tests.lab import runtime
from tests.lab.cluster import Lab
from tests.lab.commands import run
from tests.lab.nodes import LightNode
from tests.lab.state import anchor_program
from tests.lab.supervisor import Program

PORT = 2222
# In a node's /run, which goes with its boot.
DIRECTORY = "novacron-bench"
TARGET = "/var/lib/libvirt/plain-copy"


class SecureCopy:
    """The nodes' sshds run from here on until their lab ends."""

    def __init__(self, lab: Lab) -> None:
        self._nodes = lab.nodes
        self._key = lab.nodes[0].directory / "run" / DIRECTORY / "key"
        for node in lab.nodes:
            self._start(lab, node)

    def times_s(self, source: Path) -> list[float]:
        """Copy a file to every node at once; return how long each copy took, the quickest first."""
        began_s = time.monotonic()
        copies = [subprocess.Popen(self._command(source, node)) for node in self._nodes]
        took: list[float] = []
        for copy in copies:
            assert copy.wait() == 0, "scp failed"
            took.append(time.monotonic() - began_s)
        for node in self._nodes:
            node.inside(TARGET).unlink()
        return sorted(took)

    def _command(self, source: Path, node: LightNode) -> tuple[str, ...]:
        options = {
            "IdentityFile": str(self._key),
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
            "LogLevel": "ERROR",
        }
        given = (word for key, value in options.items() for word in ("-o", f"{key}={value}"))
        target = f"root@{node.address}:{TARGET}"
        return ("scp", "-q", "-F", "/dev/null", "-P", str(PORT), *given, str(source), target)

    def _start(self, lab: Lab, node: LightNode) -> None:
        directory = node.directory / "run" / DIRECTORY
        for made in (directory, node.directory / "run" / "sshd"):
            made.mkdir(mode=0o755)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(directory / "host-key"))
        if not self._key.exists():
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self._key))
        (directory / "authorized").write_bytes(self._key.with_suffix(".pub").read_bytes())
        options = {
            "HostKey": f"/run/{DIRECTORY}/host-key",
            "AuthorizedKeysFile": f"/run/{DIRECTORY}/authorized",
            "PidFile": "none",
            "StrictModes": "no",
            "UsePAM": "no",
            "Subsystem": "sftp internal-sftp",
        }
        given = (word for key, value in options.items() for word in ("-o", f"{key}={value}"))
        anchor = lab.link.pid_of(anchor_program(node.name))
        program = f"{node.name}.sshd"
        lab.link.start(
            Program(
                name=program,
                arguments=(
                    *("nsenter", f"--target={anchor}", "--mount", "--uts", "--net", "--wd=/", "--"),
                    *("/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null", "-p", str(PORT), *given),
                ),
                environment=runtime.environment(Path("/")),
                restart=False,
            )
        )
        lab.link.wait_for(program, lambda: _listens(node), f"{node.name}'s sshd")


def _listens(node: LightNode) -> bool:
    command = ("ssh-keyscan", "-T", "1", "-p", str(PORT), node.address)
    return bool(subprocess.run(command, capture_output=True, check=False).stdout)
