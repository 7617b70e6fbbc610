"""A lab of full nodes: machines with systemd and sshd, and nothing of NovaCron on them.

    with FullLab(3) as lab:
        lab.node("n1").run("systemctl status")

Only one lab runs in a slot at a time, whether its nodes are light or full. Whatever happens to the
process that builds it, nothing stays.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType

from tests.lab import layout, machine, network, signals
from tests.lab.containers.full_node import FullNode, make_key
from tests.lab.containers.full_root import ensure_root
from tests.lab.layout import LabError
from tests.lab.link import SupervisorLink
from tests.lab.processes import kill_all

COMMANDS = ("ip", "mmdebstrap", "ssh", "ssh-keygen", "systemd-nspawn", "unshare")


class FullLab:
    """``roots`` has the root file systems of nodes that do not get the default of `ensure_root`."""

    def __init__(
        self, nodes: int, *, tunnels: bool = False, roots: Mapping[str, Path] | None = None
    ) -> None:
        self._roots = roots or {}
        self.link = SupervisorLink()
        self.nodes = tuple(
            FullNode(name=f"n{i + 1}", address=layout.node_address(i), has_tunnels=tunnels)
            for i in range(nodes)
        )
        self._built = False

    def node(self, name: str) -> FullNode:
        return next(node for node in self.nodes if node.name == name)

    def up(self) -> None:
        """Boot every node and return once all of them run; nothing stays when it fails."""
        layout.require_root()
        missing = [command for command in COMMANDS if shutil.which(command) is None]
        if missing:
            raise LabError(f"missing: {', '.join(missing)}; `./dev test` installs what brings them")
        roots = {node.name: self._roots.get(node.name) or ensure_root() for node in self.nodes}
        try:
            with signals.held():
                machine.claim(self.link, lambda line: None)
                self._built = True
            make_key()
            layout.SHARED_POOL_DIR.mkdir(mode=0o711)
            network.create_bridges(replicas=1)
            if any(node.has_tunnels for node in self.nodes):
                network.create_tunnel_bridge()
            for node in self.nodes:
                node.prepare(roots[node.name], self.nodes)
                node.boot(self.link)
            for node in self.nodes:
                self._await_first_boot(node)
        except BaseException:
            self.down()
            raise

    def _await_first_boot(self, node: FullNode) -> None:
        """Boot once more if systemd-nspawn has ended; the node has nothing of NovaCron yet."""
        try:
            node.wait_running(self.link)
        except LabError as error:
            if not node.complete_reboot(self.link):
                raise
            print(f"{node.name} boots again: {error}")
            node.wait_running(self.link)

    def down(self) -> None:
        """End and remove everything; does nothing the second time."""
        with signals.held():
            if self._built:
                self._built = False
                # Machines that shut down in order wait for each other's replicas and members.
                kill_all(lambda: [key for node in self.nodes for key in node.processes()])
                machine.clear(self.link)

    def __enter__(self) -> FullLab:
        self.up()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.down()
