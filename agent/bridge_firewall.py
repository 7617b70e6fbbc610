"""Prepares a node's kernel for security groups on bridges. Runs once, as root; can be repeated.

The rules repair defects of libvirt's own; see docs/decisions/0065-bridge-firewall.md.
"""

from __future__ import annotations

import argparse
import subprocess

from agent.libvirt.settings import BRIDGE_SYSCTL_DIR, BRIDGE_SYSCTLS
from shared.errors import HypervisorError

_NAT_CHAINS = ("LIBVIRT_FWO", "LIBVIRT_FWI", "LIBVIRT_FWX")
_FILTER_CHAINS = ("libvirt-in", "libvirt-out", "libvirt-in-post", "libvirt-host-in")
# libvirt deletes only rules without a comment.
_OURS = "-m comment --comment novacron"
_RULES = (
    # libvirt would put the rules of its first NAT network above the next ones.
    *(("-I", f"FORWARD -j {chain}") for chain in _NAT_CHAINS),
    # Whenever libvirt builds a filter, it removes its jumps for all guests, and adds them again.
    # These stay. libvirt-out accepts packets, so the sender's rules have to come before it.
    ("-I", f"libvirt-out {_OURS} -j libvirt-in"),
    ("-I", f"FORWARD {_OURS} -j libvirt-out"),
    ("-I", f"INPUT {_OURS} -j libvirt-host-in"),
    # This chain accepts all that a filtered guest may send, even into another NAT network.
    ("-I", f"libvirt-in-post {_OURS} -j RETURN"),
    # Bridged traffic does not depend on a policy of DROP, such as Docker's.
    ("-A", f"FORWARD -m physdev --physdev-is-bridged {_OURS} -j ACCEPT"),
    # The kernel tracks connections once a rule needs that: a guest's first group must know them.
    ("-A", f"FORWARD -m conntrack --ctstate NEW {_OURS}"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add no arguments: the command has none."""


def filter_bridges(_: argparse.Namespace) -> None:
    """Add the rules, and only then send bridged traffic through them. Raises HypervisorError."""
    try:
        if not BRIDGE_SYSCTL_DIR.exists():
            _run("modprobe br_netfilter")
        for program in ("iptables -w", "ip6tables -w"):
            for chain in (*_NAT_CHAINS, *_FILTER_CHAINS):
                _run(f"{program} -N {chain}", may_fail=True)  # it may exist
            for position, rule in _RULES:
                if not _run(f"{program} -C {rule}", may_fail=True):
                    _run(f"{program} {position} {rule}")
        for name in BRIDGE_SYSCTLS:
            (BRIDGE_SYSCTL_DIR / name).write_text("1")
    except OSError as error:
        raise HypervisorError(f"{error.filename}: {error.strerror}") from error


def _run(command: str, *, may_fail: bool = False) -> bool:
    done = subprocess.run(command.split(), capture_output=True, text=True, check=False)
    if done.returncode and not may_fail:
        raise HypervisorError(f"{command}: {done.stderr.strip()}")
    return done.returncode == 0
