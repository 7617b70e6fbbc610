"""Makes ovn-controller connect as soon as a replica serves OVN's database.

Only the leader serves it. ovn-controller tries one replica after the other, and soon waits 8 s
before each: it would find a new leader among three after up to 24 s. No setting shortens this wait,
but a change of ``ovn-remote`` ends it. So this program puts a space before that list, or takes it
away. Without it, ovn-controller only connects later.
"""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path

RUN_DIR = Path("/run/ovn")
PERIOD_S = 1.0
CONNECT_LIMIT_S = 1.0
ANSWER_LIMIT_S = 5
# Longer than ovn-controller itself gives a handshake, which a busy leader may need.
PATIENCE_S = 10.0


def main(record: Path) -> None:
    while True:
        time.sleep(PERIOD_S)
        try:
            if not _is_disconnected():
                continue
            remotes = json.loads(record.read_text())["settings"]["ovn-remote"]
            if any(map(_answers, remotes.split(","))) and _is_disconnected():
                _reconnect(remotes)
                deadline_s = time.monotonic() + PATIENCE_S
                while time.monotonic() < deadline_s and _is_disconnected():
                    time.sleep(PERIOD_S)
        except (OSError, ValueError, subprocess.CalledProcessError):
            # A daemon is down or hangs, which the agent and the leader report.
            continue


def _is_disconnected() -> bool:
    pid = (RUN_DIR / "ovn-controller.pid").read_text().strip()
    with socket.socket(socket.AF_UNIX) as control:
        control.settimeout(ANSWER_LIMIT_S)
        control.connect(str(RUN_DIR / f"ovn-controller.{pid}.ctl"))
        control.sendall(b'{"method": "connection-status", "params": [], "id": 0}')
        return b"not connected" in control.recv(1024)


def _answers(remote: str) -> bool:
    """Return whether a database answers a greeting of TLS: the port of one that hangs is open, too.

    Nothing else is sent, so the certificate does not matter.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, _, port = remote.removeprefix("ssl:").rpartition(":")
    try:
        with socket.create_connection((host.strip("[]"), int(port)), CONNECT_LIMIT_S) as plain:
            context.wrap_socket(plain).close()
    except ssl.SSLError:
        pass  # it has answered that it wants a certificate
    except OSError:
        return False
    return True


def _reconnect(remotes: str) -> None:
    present = _vsctl("get", "Open_vSwitch", ".", "external_ids:ovn-remote").strip('"\n')
    # Other remotes are somebody else's, or the playbook is about to replace them.
    if present.lstrip() == remotes:
        changed = f" {remotes}" if present == remotes else remotes
        _vsctl("set", "Open_vSwitch", ".", f'external_ids:ovn-remote="{changed}"')
        sys.stderr.write("a replica serves OVN's database; ovn-controller connects now\n")


def _vsctl(*words: str) -> str:
    command = ("ovs-vsctl", "--no-wait", "--no-syslog", f"--timeout={ANSWER_LIMIT_S}", *words)
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


if __name__ == "__main__":
    main(Path(sys.argv[1]))
