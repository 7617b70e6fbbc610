"""Opens and closes node ports in the security group of a Kubernetes cluster."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Network

from controlplane.cli.kubernetes.task import Task
from sdk.errors import ApiError
from sdk.objects import Fields
from sdk.objects.inventory import path_of

ANYWHERE = IPv4Network("0.0.0.0/0")


class NodePortRules:
    """Changes the rules of single node ports, and leaves all others of the group alone."""

    def __init__(self, task: Task, group: Fields | None) -> None:
        self._task = task
        self._group = group

    def open(self, balancer: Fields, sources: list[IPv4Network]) -> bool:
        """Open a load balancer's node port to only these sources; return whether that is new."""
        return self._change(*self._differences(balancer, sources))

    def narrow(self, balancer: Fields, sources: list[IPv4Network]) -> None:
        """Close a node port to all other sources, also if the group has no space for new rules."""
        added, removed = self._differences(balancer, sources)
        with suppress(ApiError):
            if removed and self._change(added, removed):
                return
        self._change([], removed)

    def take_back(self, balancer: Fields) -> None:
        """Remove rules that have arrived after their load balancer's deletion.

        This needs no Lease: a controller that was frozen has lost it, and no other knows the rules.
        """
        if (group := self._group) is not None:
            path = path_of("security-group", group["id"])
            body = {"remove": self._differences(balancer, [])[1]}
            self._task.tenant.transport.request("PATCH", path, body=body)
            self._group = None

    def _differences(
        self, balancer: Fields, sources: list[IPv4Network]
    ) -> tuple[list[str], list[str]]:
        """Return the rules to add, and those to remove."""
        port = f"{balancer['protocol']}:{balancer['target_port']}"
        wanted = [port if source == ANYWHERE else f"{port}@{source}" for source in sources]
        rules = () if self._group is None else self._group["allow"]
        present = {_normal(rule): rule for rule in rules if _is_for(rule, port)}
        added = [rule for rule in wanted if rule not in present]
        return added, [rule for normal, rule in present.items() if normal not in wanted]

    def _change(self, added: list[str], removed: list[str]) -> bool:
        if (group := self._group) is None or not (added or removed):
            return False
        words = [f"allow {rule}" for rule in added] + [f"revoke {rule}" for rule in removed]
        path, body = path_of("security-group", group["id"]), {"add": added, "remove": removed}
        allow = [rule for rule in group["allow"] if rule not in removed] + added
        self._group = self._task.write(
            f"{', '.join(words)} in the security group {group['name']}",
            lambda: self._task.tenant.send("PATCH", path, body),
            group | {"allow": allow},
        )
        return True


def _is_for(rule: str, port: str) -> bool:
    return rule.startswith(port) and rule.partition("@")[0] == port


def _normal(rule: str) -> str:
    port, _, peer = rule.partition("@")
    if peer in ("", str(ANYWHERE)):
        return port
    return rule if "/" in peer else f"{rule}/32"
