"""Implements `novacron-agent after-stop`, which systemd runs whenever the agent has ended.

Without an agent nobody starts a guest whose reboot has ended it, so every guest is disarmed.
"""

from __future__ import annotations

import argparse
from concurrent.futures import ThreadPoolExecutor

import libvirt

from agent.config import AgentConfig
from agent.libvirt.connection import CALLS_AT_ONCE_MAX
from agent.libvirt.domains import reboot_ends
from shared.errors import HypervisorError


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """It has none."""


def disarm_all(config: AgentConfig, _arguments: argparse.Namespace) -> None:
    """Raise HypervisorError with every guest that stays armed."""
    libvirt.registerErrorHandler(lambda *_: None, None)
    try:
        connection = libvirt.open(config.hypervisor.uri)
        names = reboot_ends.armed_domains(connection)
    except libvirt.libvirtError as error:
        raise HypervisorError(f"cannot list libvirtd's guests: {error}") from error

    def disarm(name: str) -> str:
        try:
            reboot_ends.disarm(connection, name)
        except libvirt.libvirtError as error:
            return f"{name} ({error})"
        return ""

    # A QEMU that hangs must not keep the other guests armed.
    with ThreadPoolExecutor(CALLS_AT_ONCE_MAX) as threads:
        faults = [fault for fault in threads.map(disarm, names) if fault]
    connection.close()
    if faults:
        raise HypervisorError(
            f"if these guests reboot, they stay off until the agent runs: {'; '.join(faults)}"
        )
