"""Creates a host on the LAN behind the nodes' uplinks: a network namespace without a route out."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.lab import network
from tests.lab.commands import run
from tests.lab.layout import GUEST_SUBNET

OUTSIDE_ADDRESS = f"{GUEST_SUBNET}.2"


@contextmanager
def network_namespace() -> Iterator[int]:
    """Yield the pid of a process with a network, a sysfs and a /run of its own.

    The process also ends with the test's, since it waits for the end of a pipe.
    """
    script = "mount -t sysfs sysfs /sys && mount -t tmpfs tmpfs /run && echo && exec cat"
    command = ("unshare", "--net", "--mount", "sh", "-c", script)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline(), "no namespace was created"
        run("nsenter", "--target", holder.pid, "--net", "ip", "link", "set", "lo", "up")
        yield holder.pid


@contextmanager
def outside_host(address: str = OUTSIDE_ADDRESS) -> Iterator[int]:
    """Yield the host's pid. Sockets and programs created in ``network_of(pid)`` are the host's."""
    name = f"o{address.rpartition('.')[2]}"
    with network_namespace() as pid:
        try:
            network.plug_outside_host(name, address, pid)
            yield pid
        finally:
            network.unplug_node(name)
