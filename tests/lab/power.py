"""Gives a lab's nodes management controllers, which switch them off and on by IPMI.

Each controller is an `ipmi_sim` of its own, in a network namespace for all of them, as machines
have a network for their controllers. What it is asked for lands in a file; a thread here reads that
and pulls the node's plug, or lets it boot. The power is reported as it is, not as it was asked for,
unless a test has the controller lie.
"""

from __future__ import annotations

import contextlib
import threading
from contextlib import AbstractContextManager
from pathlib import Path
from types import TracebackType

from tests.lab import network, runtime
from tests.lab.cluster import Lab
from tests.lab.layout import STATE_DIR, controller_address
from tests.lab.link import wait_until
from tests.lab.supervisor import Program

USER, PASSWORD = "fencer", "s3cret"
NETWORK_PROGRAM = "controllers"
POLL_S = 0.05
# The time that a machine's firmware takes before its system starts; often it is minutes.
FIRMWARE_S = 8.0

_LAN = """\
name "{node}"
set_working_mc 0x20
  startlan 1
    addr {address} 623
    priv_limit admin
    allowed_auths_callback none md2 md5 straight
    allowed_auths_user none md2 md5 straight
    allowed_auths_operator none md2 md5 straight
    allowed_auths_admin none md2 md5 straight
    guid a123456789abcdefa123456789abcdef
  endlan
  chassis_control "{script} 0x20"
  user 1 true "" "test" user 10 none md2 md5 straight
  user 2 true "{user}" "{password}" admin 10 none md2 md5 straight
"""
_START = """\
mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr
sel_enable 0x20 1000 0x0a
mc_enable 0x20
"""
# ipmi_sim calls: SCRIPT 0x20 get power, or SCRIPT 0x20 set power 0|1.
_SCRIPT = """\
#!/bin/sh
case "$2 $3" in
"get power") echo "power:$(cat {directory}/power)" ;;
"set power") echo "$4" >{directory}/asked.new && mv {directory}/asked.new {directory}/asked ;;
esac
"""


def controller_program(node: str) -> str:
    return f"{node}.controller"


class Controller:
    """One node's controller; ``lies``: it reports what was asked for, and switches nothing.

    ``times_off`` counts how often it has switched its node off.
    """

    def __init__(self, lab: Lab, node: str, address: str) -> None:
        self.node = node
        self.address = address
        self.lies = False
        self.times_off = 0
        self._lab = lab
        self._directory = STATE_DIR / "controllers" / node
        # While a test holds it, the controller obeys no order.
        self._obeys = threading.Lock()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._serve, name=f"power of {node}")

    def start(self, network_pid: int) -> None:
        (self._directory / "state").mkdir(parents=True)
        self._report(on=True)
        script = self._write("power.sh", _SCRIPT.format(directory=self._directory))
        script.chmod(0o755)
        lan = _LAN.format(
            node=self.node, address=self.address, script=script, user=USER, password=PASSWORD
        )
        files = ("-c", str(self._write("lan.conf", lan)), "-f", str(self._write("start", _START)))
        self._lab.link.start(
            Program(
                name=controller_program(self.node),
                arguments=(
                    *("nsenter", f"--target={network_pid}", "--net", "--"),
                    *("ipmi_sim", *files, "-s", str(self._directory / "state"), "-n"),
                ),
                environment=runtime.environment(Path("/")),
            )
        )
        self._thread.start()

    def end(self) -> None:
        """Leave the node as it is."""
        self._ended.set()
        self._thread.join()

    def is_on(self) -> bool:
        return (self._directory / "power").read_text() == "1\n"

    def is_asked(self) -> bool:
        """Tell whether it has an order that it has not carried out yet."""
        return (self._directory / "asked").exists()

    def press(self, *, on: bool) -> None:
        """Order the node off or on, as a person at its power switch would."""
        self._write("pressed", f"{on:d}\n").rename(self._directory / "asked")

    def held(self) -> AbstractContextManager[object]:
        """Keep the controller from carrying out orders for as long as the block lasts."""
        return self._obeys

    def _serve(self) -> None:
        asked = self._directory / "asked"
        while not self._ended.wait(POLL_S):
            with self._obeys, contextlib.suppress(FileNotFoundError):
                on = asked.read_text() == "1\n"
                asked.unlink()
                self._switch(on=on)

    def _switch(self, *, on: bool) -> None:
        changes = on != self.is_on()
        if self.lies or not changes:
            self._report(on=on)
        elif on:
            self._report(on=True)
            self._ended.wait(FIRMWARE_S)
            self._lab.plug_in(self.node)
        else:
            self._lab.pull_plug(self.node)
            self.times_off += 1
            self._report(on=False)

    def _report(self, *, on: bool) -> None:
        self._write("power.new", f"{on:d}\n").rename(self._directory / "power")

    def _write(self, name: str, text: str) -> Path:
        path = self._directory / name
        path.write_text(text)
        return path


class Controllers:
    """The controllers of all nodes of a lab, by the nodes' names; it must end before the lab."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._controllers = {
            node.name: Controller(lab, node.name, controller_address(index))
            for index, node in enumerate(lab.nodes)
        }

    def __getitem__(self, node: str) -> Controller:
        return self._controllers[node]

    def __enter__(self) -> Controllers:
        pid = self._lab.link.start(
            Program(
                name=NETWORK_PROGRAM,
                arguments=("unshare", "--net", "sleep", "infinity"),
                environment=runtime.environment(Path("/")),
                restart=False,
            )
        )
        own = Path("/proc/self/ns/net").readlink()
        wait_until(
            lambda: Path(f"/proc/{pid}/ns/net").readlink() != own, "the controllers' own network"
        )
        network.plug_controllers([each.address for each in self._controllers.values()], pid)
        for controller in self._controllers.values():
            controller.start(pid)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for controller in self._controllers.values():
            controller.end()
