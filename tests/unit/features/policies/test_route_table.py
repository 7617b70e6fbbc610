"""Shows that every route that writes a VM is checked by admission rules, or listed as exempt."""

from __future__ import annotations

import contextlib

from controlplane.commands.admission_rules import CHECKED
from controlplane.commands.preconditions import Conditional
from controlplane.commands.transaction import Transaction
from controlplane.registry import ROUTES
from shared.errors import NovacronError
from shared.model import Vm
from tests.worlds.api.authorization_rules import BODIES, name_of
from tests.worlds.api.tenant_world import Cluster

VM = "/vms/{vm}"
# With the command that each one sends.
CHECKED_ROUTES = {
    "POST /vms": "create_vm",
    f"PATCH {VM}": "change_vm",
    f"POST {VM}/actions/clone": "clone_vm",
    f"POST {VM}/nics": "add_nic",
    f"PATCH {VM}/nics/{{nic}}": "set_nic_groups",
    f"DELETE {VM}/nics/{{nic}}": "remove_nic",
    f"POST {VM}/disks/{{disk}}/actions/grow": "grow_disk",
    f"POST {VM}/disks/{{disk}}/actions/move": "move_disk",
    f"DELETE {VM}/disks/{{disk}}": "remove_disk",
    "POST /volumes/{volume}/actions/attach": "attach_volume",
    "POST /volumes/{volume}/actions/detach": "detach_volume",
    "POST /recommendations/{recommendation}/actions/apply": "apply_recommendation",
    "POST /imports/{import}/actions/start": "start_import",
}
# These send one of the requests above, or check a group's next member.
INDIRECT = {"POST /batches", "POST /federation/vms"}
EXEMPT = {
    "keeps a VM running, or ends it": {
        f"DELETE {VM}",
        *(
            f"POST {VM}/actions/{action}"
            for action in (
                *("start", "stop", "shutdown", "reboot", "reset", "pause", "resume"),
                *("migrate", "locate", "release", "start-from-standby"),
            )
        ),
        "POST /operations/{operation}/actions/cancel",
    },
    "saves or restores data": {
        f"POST {VM}/actions/backup",
        f"POST {VM}/snapshots",
        f"DELETE {VM}/snapshots/{{snapshot}}",
        f"POST {VM}/snapshots/{{snapshot}}/actions/revert",
        "POST /backups/{backup}/actions/restore",
    },
    "takes over a guest that already exists": {
        f"POST {VM}/actions/manage",
        "POST /nodes/{node}/actions/adopt",
        "POST /clouds/{cloud}/actions/adopt",
    },
    "changes nothing that a rule can read": {
        *(f"POST {VM}/actions/{action}" for action in ("console", "merge", "reset-tpm")),
        *(f"POST {VM}/cdroms/actions/{action}" for action in ("insert", "eject")),
        f"POST {VM}/disks/{{disk}}/actions/limit",
        "POST /recommendations/{recommendation}/actions/dismiss",
        "POST /schedules/{schedule}/actions/skip",
        "DELETE /admission-rules/{admission_rule}/exemptions/{vm}",
    },
}


class Watched(Cluster):
    """Notes the commands of a request, and whether one would write a VM."""

    def __init__(self):
        super().__init__()
        self.tags, self.writes_vm = set(), False

    async def _decide(self, command):
        if isinstance(command, Conditional):
            self.tags.add(command.command.__struct_config__.tag)
            transaction = Transaction(self.world.state, self.world.ids, self.world.clock.now())
            start = transaction.savepoint()
            with contextlib.suppress(NovacronError):
                command.decide(transaction)
                changes = transaction.changes_since(start)
                self.writes_vm |= any(isinstance(after, Vm) for _, after in changes)
        return await super()._decide(command)


async def test_every_route_that_writes_a_vm_is_checked_or_exempt():
    cluster, exempt = Watched(), set().union(*EXEMPT.values())
    names, unlisted = cluster.ids["cell"] | cluster.ids["red"], []
    async with cluster.client("cluster-admin") as client:
        for route in (route for route in ROUTES if route.method != "GET"):
            cluster.tags, cluster.writes_vm, name = set(), False, name_of(route)
            body = None if route.method == "DELETE" else BODIES.get(name, {})
            await client.request(route.method, route.path.format(**names), json=body)
            if name in CHECKED_ROUTES:
                assert cluster.tags <= {CHECKED_ROUTES[name]}, name
            elif name in exempt:
                assert not cluster.tags & CHECKED, name
            elif name not in INDIRECT and (cluster.writes_vm or "{vm}" in name):
                unlisted.append(name)
    assert not unlisted, "add their commands to CHECKED, or list the routes in EXEMPT"
    assert {*CHECKED_ROUTES.values(), "create_cloud_vm"} == CHECKED
    assert exempt | INDIRECT | CHECKED_ROUTES.keys() <= set(map(name_of, ROUTES))
