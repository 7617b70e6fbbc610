"""Defines the methods of ``client.nodes``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..transport import Page
from ..views.node import KsmView, NodeRow, NodeView, PowerView
from ..views.node_hardware import NodeHardwareView
from ..views.operation import OperationView
from ..views.plan import PlanView
from ..views.usage import SeriesView
from ..views.vm import ForeignDomainView


class NodesResource(Resource):
    def list(
        self, *, limit: int | None = None, label: Sequence[str] | None = None
    ) -> tuple[NodeView, ...]:
        """List nodes, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/nodes``
        """
        return self._calls.collect(NodeView, "/api/v1/nodes", {"label": label}, limit)

    def list_rows(
        self, *, limit: int | None = None, label: Sequence[str] | None = None
    ) -> tuple[NodeRow, ...]:
        """List nodes, oldest first, in a short form.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/nodes``
        """
        return self._calls.collect(NodeRow, "/api/v1/nodes", {"label": label, "view": "row"}, limit)

    def get(self, node: str) -> NodeView:
        """Get a node by id or name.

        ``GET /api/v1/nodes/{node}``
        """
        return self._calls.send("GET", f"/api/v1/nodes/{segment(node)}").decode(NodeView)

    def get_metrics(self, node: str, *, since: str | None = None) -> SeriesView:
        """Get a node's usage in the last ten minutes, or since a date.

        ``since``: the begin of the series, up to 30 days ago, or five years with a Prometheus.

        ``GET /api/v1/nodes/{node}/metrics``
        """
        return self._calls.send(
            "GET", f"/api/v1/nodes/{segment(node)}/metrics", {"since": since}
        ).decode(SeriesView)

    def cordon(
        self,
        node: str,
        *,
        reason: str | UnsetType = UNSET,
        hands_off: bool | UnsetType = UNSET,
        allow_fencing: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NodeView:
        """Cordon a node: place no new VMs on it.

        ``hands_off``: prevents fencing while the node is unreachable; ``allow_fencing`` ends
        it.

        ``POST /api/v1/nodes/{node}/actions/cordon``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/cordon",
            None,
            {"reason": reason, "hands_off": hands_off, "allow_fencing": allow_fencing},
            **options,
        ).decode(NodeView)

    def uncordon(
        self,
        node: str,
        *,
        reason: str | UnsetType = UNSET,
        hands_off: bool | UnsetType = UNSET,
        allow_fencing: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NodeView:
        """Uncordon a node: place new VMs on it again.

        ``hands_off``: prevents fencing while the node is unreachable; ``allow_fencing`` ends
        it.

        ``POST /api/v1/nodes/{node}/actions/uncordon``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/uncordon",
            None,
            {"reason": reason, "hands_off": hands_off, "allow_fencing": allow_fencing},
            **options,
        ).decode(NodeView)

    def taint(
        self,
        node: str,
        *,
        key: str,
        value: str | UnsetType = UNSET,
        effect: Literal["refuse", "avoid"] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NodeView:
        """Taint a node: exclude VMs that do not tolerate it.

        A node has at most one taint of each key.

        ``POST /api/v1/nodes/{node}/actions/taint``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/taint",
            None,
            {"key": key, "value": value, "effect": effect},
            **options,
        ).decode(NodeView)

    def untaint(self, node: str, *, key: str, **options: Unpack[WriteOptions]) -> NodeView:
        """Remove a node's taint.

        The key of the taint to remove.

        ``POST /api/v1/nodes/{node}/actions/untaint``
        """
        return self._calls.send(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/untaint", None, {"key": key}, **options
        ).decode(NodeView)

    def get_hardware(self, node: str) -> NodeHardwareView:
        """Get the health of a node's disks, memory and software RAID arrays.

        ``GET /api/v1/nodes/{node}/hardware``
        """
        return self._calls.send("GET", f"/api/v1/nodes/{segment(node)}/hardware").decode(
            NodeHardwareView
        )

    def get_ksm(self, node: str) -> KsmView:
        """Get the memory that KSM saves on a node.

        ``GET /api/v1/nodes/{node}/ksm``
        """
        return self._calls.send("GET", f"/api/v1/nodes/{segment(node)}/ksm").decode(KsmView)

    def accept_fault(self, node: str, *, part: str, **options: Unpack[WriteOptions]) -> NodeView:
        """Accept the fault of a node's part: only further growth warns again.

        ``part`` is a part's id, such as a disk's serial number, or its device.

        ``POST /api/v1/nodes/{node}/actions/accept-fault``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/accept-fault",
            None,
            {"part": part},
            **options,
        ).decode(NodeView)

    def delete(
        self, node: str, *, lost: bool | None = None, **options: Unpack[WriteOptions]
    ) -> NodeView:
        """Remove a node without VMs, or a lost one, and revoke its certificates.

        ``lost``: the node is off and never returns; delete what only it has.

        ``DELETE /api/v1/nodes/{node}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/nodes/{segment(node)}", {"lost": lost}, **options
        ).decode(NodeView)

    def plan_delete(self, node: str, *, lost: bool | None = None) -> PlanView:
        """Return what ``delete`` would do, and change nothing.

        ``lost``: the node is off and never returns; delete what only it has.

        ``DELETE /api/v1/nodes/{node}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/nodes/{segment(node)}", {"lost": lost, "dry_run": True}
        ).decode(PlanView)

    def fence(self, node: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Fence an unreachable node (power it off and on), so that its VMs restart on other
        nodes.

        ``POST /api/v1/nodes/{node}/actions/fence``
        """
        return self._calls.operate(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/fence", None, {}, **options
        )

    def plan_fence(self, node: str) -> PlanView:
        """Return what ``fence`` would do, and change nothing.

        ``POST /api/v1/nodes/{node}/actions/fence``
        """
        return self._calls.send(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/fence", {"dry_run": True}, {}
        ).decode(PlanView)

    def confirm_off(self, node: str, **options: Unpack[WriteOptions]) -> NodeView:
        """Confirm that an unreachable node is off, so that its VMs start on other nodes.

        ``POST /api/v1/nodes/{node}/actions/confirm-off``
        """
        return self._calls.send(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/confirm-off", None, {}, **options
        ).decode(NodeView)

    def plan_confirm_off(self, node: str) -> PlanView:
        """Return what ``confirm_off`` would do, and change nothing.

        ``POST /api/v1/nodes/{node}/actions/confirm-off``
        """
        return self._calls.send(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/confirm-off", {"dry_run": True}, {}
        ).decode(PlanView)

    def declare_gone(self, node: str, **options: Unpack[WriteOptions]) -> NodeView:
        """Confirm that an unreachable node is off (the older name of confirm-off).

        ``POST /api/v1/nodes/{node}/actions/declare-gone``
        """
        return self._calls.send(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/declare-gone", None, {}, **options
        ).decode(NodeView)

    def list_foreign_domains(self, node: str) -> tuple[ForeignDomainView, ...]:
        """List a node's libvirt domains that can be adopted as VMs.

        ``GET /api/v1/nodes/{node}/foreign-domains``
        """
        return (
            self._calls.send("GET", f"/api/v1/nodes/{segment(node)}/foreign-domains")
            .decode(Page[ForeignDomainView])
            .items
        )

    def adopt(
        self,
        node: str,
        *,
        domain: str,
        manage: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Adopt an existing libvirt domain as a VM; it is modified only once it is managed.

        ``domain``: the libvirt domain's name or UUID. Without ``manage`` it is only watched.

        ``POST /api/v1/nodes/{node}/actions/adopt``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/adopt",
            None,
            {"domain": domain, "manage": manage},
            **options,
        )

    def drain(
        self,
        node: str,
        *,
        reason: str | UnsetType = UNSET,
        skip: Sequence[str] | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Drain a node: cordon it and migrate its VMs to other nodes.

        ``skip``: VMs, by id or name, that stay on the node; it is then not empty after the
        drain. ``auto_converge`` and ``max_downtime_ms`` apply to each migration, as in the
        request for one VM.

        ``POST /api/v1/nodes/{node}/actions/drain``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/drain",
            None,
            {
                "reason": reason,
                "skip": skip,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
            **options,
        )

    def plan_drain(
        self,
        node: str,
        *,
        reason: str | UnsetType = UNSET,
        skip: Sequence[str] | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
    ) -> PlanView:
        """Return what ``drain`` would do, and change nothing.

        ``skip``: VMs, by id or name, that stay on the node; it is then not empty after the
        drain. ``auto_converge`` and ``max_downtime_ms`` apply to each migration, as in the
        request for one VM.

        ``POST /api/v1/nodes/{node}/actions/drain``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/nodes/{segment(node)}/actions/drain",
            {"dry_run": True},
            {
                "reason": reason,
                "skip": skip,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
        ).decode(PlanView)

    def get_power(self, node: str) -> PowerView:
        """Get a node's power devices, and the replicas that cannot query them.

        ``GET /api/v1/nodes/{node}/power``
        """
        return self._calls.send("GET", f"/api/v1/nodes/{segment(node)}/power").decode(PowerView)

    def set_power(
        self,
        node: str,
        *,
        devices: Sequence[inputs.NewPowerDevice],
        on_again: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NodeView:
        """Set the power devices (fence devices) of a node.

        ``on_again``: power the node on again once its VMs are released for HA restart.

        ``PUT /api/v1/nodes/{node}/power``
        """
        return self._calls.send(
            "PUT",
            f"/api/v1/nodes/{segment(node)}/power",
            None,
            {"devices": devices, "on_again": on_again},
            **options,
        ).decode(NodeView)

    def delete_power(self, node: str, **options: Unpack[WriteOptions]) -> NodeView:
        """Remove a node's power devices.

        ``DELETE /api/v1/nodes/{node}/power``
        """
        return self._calls.send("DELETE", f"/api/v1/nodes/{segment(node)}/power", **options).decode(
            NodeView
        )

    def test_power(self, node: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Test a node's power devices by power-cycling the empty, cordoned node.

        ``POST /api/v1/nodes/{node}/actions/test-power``
        """
        return self._calls.operate(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/test-power", None, {}, **options
        )

    def test_watchdog(self, node: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Test a node's watchdog by letting it reset the empty, cordoned node.

        ``POST /api/v1/nodes/{node}/actions/test-watchdog``
        """
        return self._calls.operate(
            "POST", f"/api/v1/nodes/{segment(node)}/actions/test-watchdog", None, {}, **options
        )
