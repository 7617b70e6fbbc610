"""Derives the configuration of ``novacron-files.socket`` from the agent's, and checks the unit.

``python -m agent.files_unit AGENT_CONFIG`` prints that configuration; it needs root, who alone may
read libvirt's definitions of pools.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from agent.config import AgentConfig, HypervisorConfig
from agent.copying.opener import ANSWER_BYTES_MAX, request
from agent.libvirt.settings import LibvirtSettings
from shared.derived.findings import Finding, failed, unchecked, warning, well
from shared.runtime.config import load_config
from shared.runtime.timeouts import TIMEOUT_FACTOR

POOL_DEFINITIONS = Path("/etc/libvirt/storage")
ANSWER_LIMIT_S = 10.0 * TIMEOUT_FACTOR
SUBJECT = "direct copies"
INSTALL = "run the site playbook, or `novacron up --install`"


def config_text(agent_config: Path, definitions: Path = POOL_DEFINITIONS) -> str:
    hypervisor = load_config(agent_config, AgentConfig, {}).hypervisor
    own = _own_pools(hypervisor, _defined_pools(definitions))
    roots = sorted({*hypervisor.pool_roots, *map(str, own.values())})
    return (
        f"# Derived from {agent_config}, and replaced by each installation.\n"
        f'user = "novacron-agent"\nroots = {json.dumps(roots, ensure_ascii=False)}\n'
    )


def examine(
    path: Path, hypervisor: HypervisorConfig, definitions: Path = POOL_DEFINITIONS
) -> Iterator[Finding]:
    """Check that the unit at ``path`` would open files in each of the node's pools."""
    if not path.is_socket():
        detail = f"{path} is missing, so copies between nodes are slow and do not resume"
        yield warning(SUBJECT, detail, f"systemctl start novacron-files.socket; or {INSTALL}")
        return
    try:
        pools = node_pools(hypervisor, definitions)
    except PermissionError:
        yield unchecked(SUBJECT, "only root may list libvirt's pools", "run the command with sudo")
        return
    findings = [finding for name in pools if (finding := _try_pool(path, name, pools[name]))]
    yield from findings or [well(SUBJECT, "novacron-files.socket serves all pools")]


def node_pools(hypervisor: HypervisorConfig, definitions: Path) -> dict[str, Path]:
    """Return the directories of libvirt's pools that NovaCron may use. Raises PermissionError."""
    defined = _defined_pools(definitions)
    own = _own_pools(hypervisor, defined)
    return {
        name: directory
        for name, directory in sorted(defined.items())
        if name in own or any(map(directory.is_relative_to, hypervisor.pool_roots))
    }


def _try_pool(path: Path, name: str, directory: Path) -> Finding | None:
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as unit:
            unit.settimeout(ANSWER_LIMIT_S)
            with _as_owner_of(path):
                unit.connect(str(path))
            unit.send(request("read", f"{directory}/novacron-no-such-file"))
            answer = json.loads(unit.recv(ANSWER_BYTES_MAX))
    except (OSError, ValueError) as error:
        detail = f"novacron-files.socket does not answer for pool {name}: {error}"
        return failed(SUBJECT, detail, f"check {directory}, and journalctl -t novacron-files")
    if answer.get("error", "missing") == "missing":
        return None
    cause, _, remedy = answer["reason"].rpartition(": ")
    return failed(SUBJECT, f"pool {name}: {cause or remedy}", remedy if cause else INSTALL)


@contextlib.contextmanager
def _as_owner_of(path: Path) -> Iterator[None]:
    """The unit answers only the agent's user, who owns its socket."""
    before = os.geteuid()
    os.seteuid(path.stat().st_uid)
    try:
        yield
    finally:
        os.seteuid(before)


def _own_pools(hypervisor: HypervisorConfig, defined: dict[str, Path]) -> dict[str, Path]:
    """Return the directories of the configured pools; one that exists keeps its own."""
    settings = LibvirtSettings(pools=hypervisor.pools, image_pool=hypervisor.image_pool)
    targets = settings.pool_targets()
    del targets[settings.console_pool]
    return {name: defined.get(name, directory) for name, directory in targets.items()}


def _defined_pools(definitions: Path) -> dict[str, Path]:
    files = definitions.iterdir() if definitions.exists() else ()
    pools = (ElementTree.parse(file) for file in files if file.suffix == ".xml")
    return {
        pool.findtext("name", ""): Path(directory)
        for pool in pools
        if (directory := pool.findtext("target/path"))
    }


if __name__ == "__main__":
    sys.stdout.write(config_text(Path(sys.argv[1])))
