"""Open vSwitch and ovn-controller inside the namespaces of a private libvirtd.

The switch works in user space. ovn-controller has no database to follow, and only makes br-int.
Both are this machine's own, also beside the libvirtd of another Debian.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time

from msgspec.structs import replace

from agent.config import OvnConfig
from agent.libvirt.settings import LibvirtSettings
from agent.ovn_host import daemon_pid
from shared.parts.ovn import INTEGRATION_BRIDGE
from tests.contract.hypervisor_worlds import libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess

DATABASE, SWITCH, CONTROLLER = DAEMONS = ("ovsdb-server", "ovs-vswitchd", "ovn-controller")
_RUN_DIRS = {DATABASE: "run/openvswitch", SWITCH: "run/openvswitch", CONTROLLER: "run/ovn"}
_FILE, _SOCKET = "/run/openvswitch/conf.db", "unix:/run/openvswitch/db.sock"
_LIMIT_S = 60
_POLL_S = 0.02


class OpenVswitchProcesses:
    """Starts the three daemons; they end with the namespaces."""

    def __init__(self, node: LibvirtProcess) -> None:
        self.node = node
        for directory in set(_RUN_DIRS.values()):
            (node.root / directory).mkdir()
        self._run("ovsdb-tool", "create", _FILE, "/usr/share/openvswitch/vswitch.ovsschema")
        self.start(DATABASE)
        ids = ("external-ids:system-id=node", "external-ids:ovn-bridge-datapath-type=netdev")
        self.vsctl("--no-wait", "init", "--", "set", "open_vswitch", ".", *ids)
        self.start(SWITCH)
        self.start(CONTROLLER)
        deadline = time.monotonic() + _LIMIT_S
        while not (node.network_dir / INTEGRATION_BRIDGE).exists():
            assert time.monotonic() < deadline, "ovn-controller makes the bridge"
            time.sleep(_POLL_S)

    def settings(self, settings: LibvirtSettings | None = None) -> LibvirtSettings:
        """Return a driver's settings. It runs outside, where only loopback is the same."""
        ovn = OvnConfig(
            address="127.0.0.1",
            switch_run_dir=self.node.root / _RUN_DIRS[SWITCH],
            controller_run_dir=self.node.root / _RUN_DIRS[CONTROLLER],
        )
        return replace(settings or libvirt_settings(self.node), ovn=ovn)

    def start(self, daemon: str) -> None:
        own = (_FILE, f"--remote=p{_SOCKET}") if daemon == DATABASE else (_SOCKET,)
        log = f"--log-file=/{_RUN_DIRS[daemon]}/{daemon}.log"
        self._run(daemon, *own, "--pidfile", "--detach", "-vconsole:off", "-vsyslog:off", log)

    def runs(self, daemon: str) -> bool:
        return daemon_pid(self.node.root / _RUN_DIRS[daemon] / f"{daemon}.pid") is not None

    def signal(self, daemon: str, number: signal.Signals) -> None:
        pid = (self.node.root / _RUN_DIRS[daemon] / f"{daemon}.pid").read_text()
        self._run("kill", f"-{number.value}", pid.strip())

    def kill(self, daemon: str) -> None:
        """Kill a daemon, which leaves its pid file."""
        self.signal(daemon, signal.SIGKILL)
        while self.runs(daemon):
            time.sleep(_POLL_S)

    def mend(self) -> None:
        """Have all daemons run and answer."""
        for daemon in DAEMONS:
            if self.runs(daemon):
                self.signal(daemon, signal.SIGCONT)
            else:
                self.start(daemon)

    def ports(self) -> list[str]:
        """Return the names of the taps that the database has, whether they exist or not."""
        return self.vsctl("list-ports", INTEGRATION_BRIDGE).split()

    def plugged(self) -> set[str]:
        """Return the OVN ports whose taps exist, and are open in the switch."""
        return {
            self.vsctl("get", "interface", tap, "external_ids:iface-id").strip('"\n')
            for tap in self.ports()
            if (self.node.network_dir / tap).exists()
            and int(self.vsctl("get", "interface", tap, "ofport")) > 0
        }

    def send_from(self, tap: str) -> None:
        """Have the switch send a frame to the guest behind a tap."""
        frame = "ff" * 6 + "02" * 6 + "88b5" + "00" * 46
        self._run("ovs-ofctl", "packet-out", INTEGRATION_BRIDGE, "none", f"output:{tap}", frame)

    def vsctl(self, *arguments: str) -> str:
        return self._run("ovs-vsctl", f"--timeout={_LIMIT_S}", *arguments)

    def _run(self, *command: str) -> str:
        done = subprocess.run(
            [*self.node.inside, *command],
            env={"PATH": os.environ["PATH"]},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_LIMIT_S,
            check=False,
        )
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return done.stdout
