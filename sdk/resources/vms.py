"""Defines the methods of ``client.vms``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..transport import Page
from ..views.cell_choice import CellCreationView, CellPlanView
from ..views.cloud import CloudMovePlan, CloudReturnPlan
from ..views.export import ExportPlan
from ..views.guest import GuestFacts
from ..views.operation import OperationView
from ..views.plan import CloudPriceView, PlacementView, PlanView
from ..views.resource import CapturePlan
from ..views.security_group import FirewallPlan
from ..views.standby import VmCopiesView, VmNodeLossView
from ..views.usage import SeriesView
from ..views.vm import (
    ConsoleTicketView,
    NicView,
    SnapshotView,
    TpmView,
    UpcomingAction,
    VmRelations,
    VmRow,
    VmView,
)


class VmsResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        label: Sequence[str] | None = None,
        node: str | None = None,
        phase: Literal[
            "Pending",
            "Starting",
            "Running",
            "Paused",
            "Stopping",
            "Stopped",
            "Crashed",
            "Deleting",
            "Gone",
            "Unknown",
        ]
        | None = None,
        name: str | None = None,
        network: str | None = None,
        pool: str | None = None,
        security_group: str | None = None,
        image: str | None = None,
    ) -> tuple[VmView, ...]:
        """List VMs, oldest first.

        ``network``, ``pool``, ``security_group`` and ``image`` are names, as a VM's row has
        them.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/vms``
        """
        return self._calls.collect(
            VmView,
            "/api/v1/vms",
            {
                "label": label,
                "node": node,
                "phase": phase,
                "name": name,
                "network": network,
                "pool": pool,
                "security_group": security_group,
                "image": image,
            },
            limit,
        )

    def list_rows(
        self,
        *,
        limit: int | None = None,
        label: Sequence[str] | None = None,
        node: str | None = None,
        phase: Literal[
            "Pending",
            "Starting",
            "Running",
            "Paused",
            "Stopping",
            "Stopped",
            "Crashed",
            "Deleting",
            "Gone",
            "Unknown",
        ]
        | None = None,
        name: str | None = None,
        network: str | None = None,
        pool: str | None = None,
        security_group: str | None = None,
        image: str | None = None,
    ) -> tuple[VmRow, ...]:
        """List VMs, oldest first, in a short form.

        ``network``, ``pool``, ``security_group`` and ``image`` are names, as a VM's row has
        them.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/vms``
        """
        return self._calls.collect(
            VmRow,
            "/api/v1/vms",
            {
                "label": label,
                "node": node,
                "phase": phase,
                "name": name,
                "network": network,
                "pool": pool,
                "security_group": security_group,
                "image": image,
                "view": "row",
            },
            limit,
        )

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        template: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        flavor: str | UnsetType | None = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        expiry: inputs.ExpiryOrder | UnsetType | None = UNSET,
        cloud: str | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Create a VM.

        A VM to create or to plan. ``spec`` is a merge patch over the spec of the ``template``:
        null removes a value. ``flavor`` sets the size, unless the spec has one. The size of a
        disk with an image is optional, and so is that of the first disk if the flavor has one.
        ``os`` fills in the firmware, devices and first disk that this system needs; it
        overrides the template, and ``spec`` overrides it. With ``cloud``, the VM is created
        there, by that cloud's maps of flavors, images and networks. ``link`` is the link state
        of all NICs, also of the template's.

        ``POST /api/v1/vms``
        """
        return self._calls.operate(
            "POST",
            "/api/v1/vms",
            None,
            {
                "name": name,
                "description": description,
                "template": template,
                "spec": spec,
                "labels": labels,
                "flavor": flavor,
                "cloud_init": cloud_init,
                "os": os,
                "expiry": expiry,
                "cloud": cloud,
                "link": link,
            },
            **options,
        )

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        template: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        flavor: str | UnsetType | None = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        expiry: inputs.ExpiryOrder | UnsetType | None = UNSET,
        cloud: str | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A VM to create or to plan. ``spec`` is a merge patch over the spec of the ``template``:
        null removes a value. ``flavor`` sets the size, unless the spec has one. The size of a
        disk with an image is optional, and so is that of the first disk if the flavor has one.
        ``os`` fills in the firmware, devices and first disk that this system needs; it
        overrides the template, and ``spec`` overrides it. With ``cloud``, the VM is created
        there, by that cloud's maps of flavors, images and networks. ``link`` is the link state
        of all NICs, also of the template's.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/vms``
        """
        return self._calls.send(
            "POST",
            "/api/v1/vms",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "description": description,
                "template": template,
                "spec": spec,
                "labels": labels,
                "flavor": flavor,
                "cloud_init": cloud_init,
                "os": os,
                "expiry": expiry,
                "cloud": cloud,
                "link": link,
            },
        ).decode(PlanView)

    def get(self, vm: str, *, latest: bool | None = None) -> VmView:
        """Get a VM by id or name.

        ``latest``: answer with every acknowledged write, or with 503 without a leader.

        ``GET /api/v1/vms/{vm}``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}", {"latest": latest}).decode(
            VmView
        )

    def update(
        self,
        vm: str,
        *,
        name: str | UnsetType = UNSET,
        description: str | UnsetType | None = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        protected: bool | UnsetType | None = UNSET,
        spec: inputs.SpecPatch | UnsetType = UNSET,
        next_size: inputs.NextSizePatch | UnsetType | None = UNSET,
        next_image: str | UnsetType | None = UNSET,
        expiry: inputs.ExpiryPatch | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> VmView:
        """Change fields of a VM in place (merge patch).

        Changes to a VM; a label with the value null is removed. A protected VM cannot be
        deleted. ``next_size`` applies at the VM's next start, and may be set while it runs.
        Null cancels it, and so does a size in ``spec``. Null for ``expiry`` cancels the
        shutdown and the deletion. ``next_image`` is the image that a container VM gets at its
        next start; null cancels that.

        ``PATCH /api/v1/vms/{vm}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vms/{segment(vm)}",
            None,
            {
                "name": name,
                "description": description,
                "labels": labels,
                "protected": protected,
                "spec": spec,
                "next_size": next_size,
                "next_image": next_image,
                "expiry": expiry,
            },
            **options,
        ).decode(VmView)

    def plan_update(
        self,
        vm: str,
        *,
        name: str | UnsetType = UNSET,
        description: str | UnsetType | None = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        protected: bool | UnsetType | None = UNSET,
        spec: inputs.SpecPatch | UnsetType = UNSET,
        next_size: inputs.NextSizePatch | UnsetType | None = UNSET,
        next_image: str | UnsetType | None = UNSET,
        expiry: inputs.ExpiryPatch | UnsetType | None = UNSET,
    ) -> PlanView:
        """Return what ``update`` would do, and change nothing.

        Changes to a VM; a label with the value null is removed. A protected VM cannot be
        deleted. ``next_size`` applies at the VM's next start, and may be set while it runs.
        Null cancels it, and so does a size in ``spec``. Null for ``expiry`` cancels the
        shutdown and the deletion. ``next_image`` is the image that a container VM gets at its
        next start; null cancels that.

        ``PATCH /api/v1/vms/{vm}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vms/{segment(vm)}",
            {"dry_run": True},
            {
                "name": name,
                "description": description,
                "labels": labels,
                "protected": protected,
                "spec": spec,
                "next_size": next_size,
                "next_image": next_image,
                "expiry": expiry,
            },
        ).decode(PlanView)

    def delete(
        self, vm: str, *, purge: bool | None = None, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Delete a VM; without purge, its disks are kept for an undelete.

        ``purge``: delete for good, and keep nothing for an undelete.

        ``DELETE /api/v1/vms/{vm}``
        """
        return self._calls.operate(
            "DELETE", f"/api/v1/vms/{segment(vm)}", {"purge": purge}, **options
        )

    def plan_delete(self, vm: str, *, purge: bool | None = None) -> PlanView:
        """Return what ``delete`` would do, and change nothing.

        ``purge``: delete for good, and keep nothing for an undelete.

        ``DELETE /api/v1/vms/{vm}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/vms/{segment(vm)}", {"purge": purge, "dry_run": True}
        ).decode(PlanView)

    def list_nics(self, vm: str) -> tuple[NicView, ...]:
        """List a VM's NICs in the guest's order.

        ``GET /api/v1/vms/{vm}/nics``
        """
        return (
            self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/nics").decode(Page[NicView]).items
        )

    def add_nic(
        self,
        vm: str,
        *,
        network: str,
        mac: str | UnsetType | None = UNSET,
        address: str | UnsetType | None = UNSET,
        slot: int | UnsetType | None = UNSET,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mbit_per_s: int | UnsetType = UNSET,
        virtual_ips: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> VmView:
        """Add a NIC to a VM.

        ``address``: one from the network's subnet; without it, one is assigned if the network
        has a subnet. ``mac`` is accepted in any usual notation, and normalized. Linux names a
        NIC after its ``slot``: 192 makes it ens192. ``groups`` are the tenant's security groups
        that filter its traffic. Without any, a new guarded NIC in an overlay network gets the
        group ``default``, unless it is ``unfiltered``. With ``link`` down, it has no carrier.
        ``mbit_per_s`` limits each direction; 0 for no limit. ``virtual_ips`` are further
        addresses from its network's range that it may use, and that other NICs of the tenant
        may share.

        ``POST /api/v1/vms/{vm}/nics``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/nics",
            None,
            {
                "network": network,
                "mac": mac,
                "address": address,
                "slot": slot,
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
                "mbit_per_s": mbit_per_s,
                "virtual_ips": virtual_ips,
            },
            **options,
        ).decode(VmView)

    def plan_add_nic(
        self,
        vm: str,
        *,
        network: str,
        mac: str | UnsetType | None = UNSET,
        address: str | UnsetType | None = UNSET,
        slot: int | UnsetType | None = UNSET,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mbit_per_s: int | UnsetType = UNSET,
        virtual_ips: Sequence[str] | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``add_nic`` would do, and change nothing.

        ``address``: one from the network's subnet; without it, one is assigned if the network
        has a subnet. ``mac`` is accepted in any usual notation, and normalized. Linux names a
        NIC after its ``slot``: 192 makes it ens192. ``groups`` are the tenant's security groups
        that filter its traffic. Without any, a new guarded NIC in an overlay network gets the
        group ``default``, unless it is ``unfiltered``. With ``link`` down, it has no carrier.
        ``mbit_per_s`` limits each direction; 0 for no limit. ``virtual_ips`` are further
        addresses from its network's range that it may use, and that other NICs of the tenant
        may share.

        ``POST /api/v1/vms/{vm}/nics``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/nics",
            {"dry_run": True},
            {
                "network": network,
                "mac": mac,
                "address": address,
                "slot": slot,
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
                "mbit_per_s": mbit_per_s,
                "virtual_ips": virtual_ips,
            },
        ).decode(PlanView)

    def delete_nic(self, vm: str, nic: str, **options: Unpack[WriteOptions]) -> VmView:
        """Remove a VM's NIC, identified by its MAC or its network.

        ``DELETE /api/v1/vms/{vm}/nics/{nic}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/vms/{segment(vm)}/nics/{segment(nic)}", **options
        ).decode(VmView)

    def plan_delete_nic(self, vm: str, nic: str) -> PlanView:
        """Return what ``delete_nic`` would do, and change nothing.

        ``DELETE /api/v1/vms/{vm}/nics/{nic}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/vms/{segment(vm)}/nics/{segment(nic)}", {"dry_run": True}
        ).decode(PlanView)

    def get_placement(self, vm: str) -> PlacementView:
        """Explain where a VM can run now, node by node.

        ``GET /api/v1/vms/{vm}/placement``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/placement").decode(PlacementView)

    def get_metrics(self, vm: str, *, since: str | None = None) -> SeriesView:
        """Get a VM's usage in the last ten minutes, or since a date.

        ``since``: the begin of the series, up to 30 days ago, or five years with a Prometheus.

        ``GET /api/v1/vms/{vm}/metrics``
        """
        return self._calls.send(
            "GET", f"/api/v1/vms/{segment(vm)}/metrics", {"since": since}
        ).decode(SeriesView)

    def get_console_log(
        self, vm: str, *, offset: int | None = None, limit: int | None = None
    ) -> bytes:
        """Read part of a VM's serial console log.

        ``offset``: a position in bytes, counted from the end if negative. ``limit`` is in
        bytes.

        ``GET /api/v1/vms/{vm}/console-log``
        """
        return self._calls.send(
            "GET", f"/api/v1/vms/{segment(vm)}/console-log", {"offset": offset, "limit": limit}
        ).body

    def open_console(
        self, vm: str, *, kind: Literal["serial", "vnc"] | UnsetType = UNSET
    ) -> ConsoleTicketView:
        """Get a ticket for a WebSocket to a VM's serial port or screen.

        ``kind``: the first serial port, or the screen over the VNC protocol.

        ``POST /api/v1/vms/{vm}/actions/console``
        """
        return self._calls.send(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/console", None, {"kind": kind}
        ).decode(ConsoleTicketView)

    def get_tpm(self, vm: str) -> TpmView:
        """Get when a VM's TPM state was saved, and list earlier states.

        ``GET /api/v1/vms/{vm}/tpm``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/tpm").decode(TpmView)

    def reset_tpm(
        self, vm: str, *, to: str | UnsetType | None = UNSET, **options: Unpack[WriteOptions]
    ) -> VmView:
        """Give a stopped VM an empty or an earlier TPM.

        ``to``: the id of a retained state. Without it, the VM gets an empty TPM.

        ``POST /api/v1/vms/{vm}/actions/reset-tpm``
        """
        return self._calls.send(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/reset-tpm", None, {"to": to}, **options
        ).decode(VmView)

    def list_upcoming(self, vm: str) -> tuple[UpcomingAction, ...]:
        """List what will happen to a VM by itself.

        ``GET /api/v1/vms/{vm}/upcoming``
        """
        return (
            self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/upcoming")
            .decode(Page[UpcomingAction])
            .items
        )

    def get_guest(self, vm: str) -> GuestFacts:
        """Get what qemu-guest-agent reports from inside a VM.

        ``GET /api/v1/vms/{vm}/guest``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/guest").decode(GuestFacts)

    def get_screenshot(self, vm: str) -> bytes:
        """Take a screenshot of a VM's screen.

        ``GET /api/v1/vms/{vm}/screenshot``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/screenshot").body

    def shutdown(
        self, vm: str, *, deadline_s: float | UnsetType = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Shut down the guest; force it off if it is still running after the timeout.

        ``deadline_s``: the VM is stopped if its guest has not shut down after this time.

        ``POST /api/v1/vms/{vm}/actions/shutdown``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/shutdown",
            None,
            {"deadline_s": deadline_s},
            **options,
        )

    def plan_shutdown(self, vm: str, *, deadline_s: float | UnsetType = UNSET) -> PlanView:
        """Return what ``shutdown`` would do, and change nothing.

        ``deadline_s``: the VM is stopped if its guest has not shut down after this time.

        ``POST /api/v1/vms/{vm}/actions/shutdown``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/shutdown",
            {"dry_run": True},
            {"deadline_s": deadline_s},
        ).decode(PlanView)

    def start(
        self,
        vm: str,
        *,
        discard_memory: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Start a stopped VM.

        ``discard_memory``: boot the guest, also after a revert to a snapshot with memory.

        ``POST /api/v1/vms/{vm}/actions/start``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/start",
            None,
            {"discard_memory": discard_memory},
            **options,
        )

    def plan_start(self, vm: str, *, discard_memory: bool | UnsetType = UNSET) -> PlanView:
        """Return what ``start`` would do, and change nothing.

        ``discard_memory``: boot the guest, also after a revert to a snapshot with memory.

        ``POST /api/v1/vms/{vm}/actions/start``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/start",
            {"dry_run": True},
            {"discard_memory": discard_memory},
        ).decode(PlanView)

    def stop(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Stop a VM immediately (power off).

        ``POST /api/v1/vms/{vm}/actions/stop``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/stop", None, {}, **options
        )

    def plan_stop(self, vm: str) -> PlanView:
        """Return what ``stop`` would do, and change nothing.

        ``POST /api/v1/vms/{vm}/actions/stop``
        """
        return self._calls.send(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/stop", {"dry_run": True}, {}
        ).decode(PlanView)

    def reboot(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Ask the guest to reboot.

        ``POST /api/v1/vms/{vm}/actions/reboot``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/reboot", None, {}, **options
        )

    def reset(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Reset a VM, like its reset button.

        ``POST /api/v1/vms/{vm}/actions/reset``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/reset", None, {}, **options
        )

    def merge(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Merge overlay files that other tools have added to a running VM's disks.

        ``POST /api/v1/vms/{vm}/actions/merge``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/merge", None, {}, **options
        )

    def pause(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Pause a running VM.

        ``POST /api/v1/vms/{vm}/actions/pause``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/pause", None, {}, **options
        )

    def resume(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Resume a paused VM.

        ``POST /api/v1/vms/{vm}/actions/resume``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/resume", None, {}, **options
        )

    def migrate(
        self,
        vm: str,
        *,
        destination: str | UnsetType | None = UNSET,
        with_group: bool | UnsetType = UNSET,
        mib_per_s: int | UnsetType = UNSET,
        compress: bool | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Migrate a VM to another node: live if it is running, otherwise offline.

        ``destination``: a node's id or name; by default the best node is chosen.
        ``with_group``: VMs that must run together with this one move, too, as far as that is
        needed. Their migrations have the returned operation as their parent. Only for a stopped
        VM: ``mib_per_s`` limits the copy of its disks, 0 for no limit; ``compress`` compresses
        them on the network. Only under KVM: ``auto_converge`` lets QEMU throttle a busy guest;
        ``max_downtime_ms`` replaces the VM's limit for this migration.

        ``POST /api/v1/vms/{vm}/actions/migrate``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate",
            None,
            {
                "destination": destination,
                "with_group": with_group,
                "mib_per_s": mib_per_s,
                "compress": compress,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
            **options,
        )

    def plan_migrate(
        self,
        vm: str,
        *,
        destination: str | UnsetType | None = UNSET,
        with_group: bool | UnsetType = UNSET,
        mib_per_s: int | UnsetType = UNSET,
        compress: bool | UnsetType = UNSET,
        auto_converge: bool | UnsetType = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
    ) -> PlanView:
        """Return what ``migrate`` would do, and change nothing.

        ``destination``: a node's id or name; by default the best node is chosen.
        ``with_group``: VMs that must run together with this one move, too, as far as that is
        needed. Their migrations have the returned operation as their parent. Only for a stopped
        VM: ``mib_per_s`` limits the copy of its disks, 0 for no limit; ``compress`` compresses
        them on the network. Only under KVM: ``auto_converge`` lets QEMU throttle a busy guest;
        ``max_downtime_ms`` replaces the VM's limit for this migration.

        ``POST /api/v1/vms/{vm}/actions/migrate``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate",
            {"dry_run": True},
            {
                "destination": destination,
                "with_group": with_group,
                "mib_per_s": mib_per_s,
                "compress": compress,
                "auto_converge": auto_converge,
                "max_downtime_ms": max_downtime_ms,
            },
        ).decode(PlanView)

    def clone(
        self,
        vm: str,
        *,
        name: str,
        snapshot: str | UnsetType | None = UNSET,
        destination: str | UnsetType | None = UNSET,
        pool: str | UnsetType | None = UNSET,
        start: bool | UnsetType = UNSET,
        new_tpm: bool | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mib_per_s: int | UnsetType = UNSET,
        compress: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Clone a running or stopped VM.

        A new VM ``name`` with copies of all disks of a VM, taken at a single point in time.
        ``snapshot``: the disks as they were in this snapshot, by id or name. ``destination``: a
        node's id or name; by default the best node is chosen. ``pool``: the storage pool for
        all disks; by default each uses the pool of its source disk. With ``start`` false, the
        clone stays stopped. ``new_tpm``: it gets an empty TPM instead of a copy. ``labels`` is
        a merge patch over the source VM's labels. ``link`` is the link state of all its NICs;
        by default the source VM's. ``mib_per_s`` limits the copy; 0 for no limit. ``compress``:
        compress it on the network.

        ``POST /api/v1/vms/{vm}/actions/clone``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/clone",
            None,
            {
                "name": name,
                "snapshot": snapshot,
                "destination": destination,
                "pool": pool,
                "start": start,
                "new_tpm": new_tpm,
                "labels": labels,
                "link": link,
                "mib_per_s": mib_per_s,
                "compress": compress,
            },
            **options,
        )

    def plan_clone(
        self,
        vm: str,
        *,
        name: str,
        snapshot: str | UnsetType | None = UNSET,
        destination: str | UnsetType | None = UNSET,
        pool: str | UnsetType | None = UNSET,
        start: bool | UnsetType = UNSET,
        new_tpm: bool | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mib_per_s: int | UnsetType = UNSET,
        compress: bool | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``clone`` would do, and change nothing.

        A new VM ``name`` with copies of all disks of a VM, taken at a single point in time.
        ``snapshot``: the disks as they were in this snapshot, by id or name. ``destination``: a
        node's id or name; by default the best node is chosen. ``pool``: the storage pool for
        all disks; by default each uses the pool of its source disk. With ``start`` false, the
        clone stays stopped. ``new_tpm``: it gets an empty TPM instead of a copy. ``labels`` is
        a merge patch over the source VM's labels. ``link`` is the link state of all its NICs;
        by default the source VM's. ``mib_per_s`` limits the copy; 0 for no limit. ``compress``:
        compress it on the network.

        ``POST /api/v1/vms/{vm}/actions/clone``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/clone",
            {"dry_run": True},
            {
                "name": name,
                "snapshot": snapshot,
                "destination": destination,
                "pool": pool,
                "start": start,
                "new_tpm": new_tpm,
                "labels": labels,
                "link": link,
                "mib_per_s": mib_per_s,
                "compress": compress,
            },
        ).decode(PlanView)

    def locate(self, vm: str, *, node: str, **options: Unpack[WriteOptions]) -> VmView:
        """Specify which node a VM is on, after another tool has migrated its guest.

        ``node``: the id or name of the node that has the VM's guest, or else its newest data.

        ``POST /api/v1/vms/{vm}/actions/locate``
        """
        return self._calls.send(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/locate", None, {"node": node}, **options
        ).decode(VmView)

    def manage(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Start managing an adopted VM.

        ``POST /api/v1/vms/{vm}/actions/manage``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/manage", None, {}, **options
        )

    def release(self, vm: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Release a VM: stop managing its libvirt domain, and leave the guest running.

        ``POST /api/v1/vms/{vm}/actions/release``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/release", None, {}, **options
        )

    def plan_release(self, vm: str) -> PlanView:
        """Return what ``release`` would do, and change nothing.

        ``POST /api/v1/vms/{vm}/actions/release``
        """
        return self._calls.send(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/release", {"dry_run": True}, {}
        ).decode(PlanView)

    def grow_disk(
        self, vm: str, disk: str, *, size_gib: int, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Grow a disk of a VM, running or not.

        ``POST /api/v1/vms/{vm}/disks/{disk}/actions/grow``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/disks/{segment(disk)}/actions/grow",
            None,
            {"size_gib": size_gib},
            **options,
        )

    def limit_disk(
        self,
        vm: str,
        disk: str,
        *,
        iops: int | UnsetType | None = UNSET,
        mib_per_s: int | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Set the I/O limits of a disk of a VM, running or not.

        Limits for reads and writes together. 0 removes a limit; an omitted limit is unchanged.

        ``POST /api/v1/vms/{vm}/disks/{disk}/actions/limit``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/disks/{segment(disk)}/actions/limit",
            None,
            {"iops": iops, "mib_per_s": mib_per_s},
            **options,
        )

    def move_disk(
        self,
        vm: str,
        disk: str,
        *,
        pool: str,
        mib_per_s: int | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Move a disk of a VM to another pool, running or not.

        ``pool``: another pool on the VM's node. ``mib_per_s`` limits the copy rate; 0 for no
        limit.

        ``POST /api/v1/vms/{vm}/disks/{disk}/actions/move``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/disks/{segment(disk)}/actions/move",
            None,
            {"pool": pool, "mib_per_s": mib_per_s},
            **options,
        )

    def plan_move_disk(
        self, vm: str, disk: str, *, pool: str, mib_per_s: int | UnsetType = UNSET
    ) -> PlanView:
        """Return what ``move_disk`` would do, and change nothing.

        ``pool``: another pool on the VM's node. ``mib_per_s`` limits the copy rate; 0 for no
        limit.

        ``POST /api/v1/vms/{vm}/disks/{disk}/actions/move``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/disks/{segment(disk)}/actions/move",
            {"dry_run": True},
            {"pool": pool, "mib_per_s": mib_per_s},
        ).decode(PlanView)

    def delete_disk(self, vm: str, disk: str, **options: Unpack[OperationOptions]) -> OperationView:
        """Delete a stopped VM's disk and its data (except the first disk and volumes).

        ``DELETE /api/v1/vms/{vm}/disks/{disk}``
        """
        return self._calls.operate(
            "DELETE", f"/api/v1/vms/{segment(vm)}/disks/{segment(disk)}", **options
        )

    def insert_cdrom(
        self, vm: str, *, image: str, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Insert an image into a CD drive of a VM, running or not.

        ``POST /api/v1/vms/{vm}/cdroms/actions/insert``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/cdroms/actions/insert",
            None,
            {"image": image},
            **options,
        )

    def eject_cdrom(
        self, vm: str, *, image: str | UnsetType | None = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Eject the image from one CD drive of a VM, or from all.

        ``image``: the image to eject; by default all of them.

        ``POST /api/v1/vms/{vm}/cdroms/actions/eject``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/cdroms/actions/eject",
            None,
            {"image": image},
            **options,
        )

    def list_snapshots(self, vm: str) -> tuple[SnapshotView, ...]:
        """List a VM's snapshots, oldest first.

        ``GET /api/v1/vms/{vm}/snapshots``
        """
        return (
            self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/snapshots")
            .decode(Page[SnapshotView])
            .items
        )

    def create_snapshot(
        self,
        vm: str,
        *,
        name: str,
        quiesced: bool | UnsetType = UNSET,
        memory: bool | UnsetType = UNSET,
        memory_pool: str | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Take a snapshot of a VM's disks, or also its memory.

        ``quiesced``: refuse the snapshot unless the guest's agent can freeze the file systems.
        ``memory``: also save the running guest's memory, in the pool of its first disk; if that
        is a Ceph pool, in the directory pool ``memory_pool``.

        ``POST /api/v1/vms/{vm}/snapshots``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/snapshots",
            None,
            {"name": name, "quiesced": quiesced, "memory": memory, "memory_pool": memory_pool},
            **options,
        )

    def plan_create_snapshot(
        self,
        vm: str,
        *,
        name: str,
        quiesced: bool | UnsetType = UNSET,
        memory: bool | UnsetType = UNSET,
        memory_pool: str | UnsetType | None = UNSET,
    ) -> PlanView:
        """Return what ``create_snapshot`` would do, and change nothing.

        ``quiesced``: refuse the snapshot unless the guest's agent can freeze the file systems.
        ``memory``: also save the running guest's memory, in the pool of its first disk; if that
        is a Ceph pool, in the directory pool ``memory_pool``.

        ``POST /api/v1/vms/{vm}/snapshots``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/snapshots",
            {"dry_run": True},
            {"name": name, "quiesced": quiesced, "memory": memory, "memory_pool": memory_pool},
        ).decode(PlanView)

    def delete_snapshot(
        self, vm: str, snapshot: str, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Delete a snapshot; the VM's disks do not change.

        ``DELETE /api/v1/vms/{vm}/snapshots/{snapshot}``
        """
        return self._calls.operate(
            "DELETE", f"/api/v1/vms/{segment(vm)}/snapshots/{segment(snapshot)}", **options
        )

    def revert_snapshot(
        self,
        vm: str,
        snapshot: str,
        *,
        restart: bool | UnsetType = UNSET,
        memory: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Revert a VM's disks to a snapshot; with restart, also power it off and start it.

        ``restart``: power the VM off if it is running, and start it after the revert.
        ``memory``: the next start resumes the guest if the snapshot has its memory; false boots
        it.

        ``POST /api/v1/vms/{vm}/snapshots/{snapshot}/actions/revert``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/snapshots/{segment(snapshot)}/actions/revert",
            None,
            {"restart": restart, "memory": memory},
            **options,
        )

    def backup(
        self,
        vm: str,
        *,
        target: str | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Back up a VM, running or not.

        ``target``: by default the target of the VM's plan, or the only target.

        ``POST /api/v1/vms/{vm}/actions/backup``
        """
        return self._calls.operate(
            "POST", f"/api/v1/vms/{segment(vm)}/actions/backup", None, {"target": target}, **options
        )

    def get_standby(self, vm: str) -> VmCopiesView:
        """Get a VM's replication settings and standby copies.

        ``GET /api/v1/vms/{vm}/standby``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/standby").decode(VmCopiesView)

    def get_node_loss(self, vm: str) -> VmNodeLossView:
        """Get what would happen to a VM if its node were lost now.

        ``GET /api/v1/vms/{vm}/node-loss``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/node-loss").decode(
            VmNodeLossView
        )

    def start_from_standby(
        self, vm: str, *, copy: str | UnsetType | None = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Start a VM from a copy on another node, once it is stopped or its node is confirmed
        off.

        ``copy``: its id, or its time such as ``2026-03-01T12:00:00Z``; by default the newest.

        ``POST /api/v1/vms/{vm}/actions/start-from-standby``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/start-from-standby",
            None,
            {"copy": copy},
            **options,
        )

    def plan_start_from_standby(self, vm: str, *, copy: str | UnsetType | None = UNSET) -> PlanView:
        """Return what ``start_from_standby`` would do, and change nothing.

        ``copy``: its id, or its time such as ``2026-03-01T12:00:00Z``; by default the newest.

        ``POST /api/v1/vms/{vm}/actions/start-from-standby``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/start-from-standby",
            {"dry_run": True},
            {"copy": copy},
        ).decode(PlanView)

    def get_relations(self, vm: str) -> VmRelations:
        """List a VM's backup, replication, pools, networks, load balancers and schedules.

        ``GET /api/v1/vms/{vm}/relations``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/relations").decode(VmRelations)

    def update_nic(
        self,
        vm: str,
        nic: str,
        *,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mbit_per_s: int | UnsetType = UNSET,
        virtual_ips: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> VmView:
        """Set the groups, link state, rate limit or virtual IPs of a NIC, named by MAC or
        network.

        Without ``groups``, a guarded overlay NIC gets ``default``, unless it is ``unfiltered``.
        A request with only ``link``, ``mbit_per_s`` or ``virtual_ips`` leaves the groups as
        they are. ``virtual_ips`` replace the NIC's present ones.

        ``PATCH /api/v1/vms/{vm}/nics/{nic}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vms/{segment(vm)}/nics/{segment(nic)}",
            None,
            {
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
                "mbit_per_s": mbit_per_s,
                "virtual_ips": virtual_ips,
            },
            **options,
        ).decode(VmView)

    def plan_update_nic(
        self,
        vm: str,
        nic: str,
        *,
        groups: Sequence[str] | UnsetType = UNSET,
        unfiltered: bool | UnsetType = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        mbit_per_s: int | UnsetType = UNSET,
        virtual_ips: Sequence[str] | UnsetType = UNSET,
    ) -> FirewallPlan:
        """Return what ``update_nic`` would do, and change nothing.

        Without ``groups``, a guarded overlay NIC gets ``default``, unless it is ``unfiltered``.
        A request with only ``link``, ``mbit_per_s`` or ``virtual_ips`` leaves the groups as
        they are. ``virtual_ips`` replace the NIC's present ones.

        ``PATCH /api/v1/vms/{vm}/nics/{nic}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vms/{segment(vm)}/nics/{segment(nic)}",
            {"dry_run": True},
            {
                "groups": groups,
                "unfiltered": unfiltered,
                "link": link,
                "mbit_per_s": mbit_per_s,
                "virtual_ips": virtual_ips,
            },
        ).decode(FirewallPlan)

    def create_anywhere(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        template: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        flavor: str | UnsetType | None = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        expiry: inputs.ExpiryOrder | UnsetType | None = UNSET,
        cloud: str | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        cell_label: Sequence[str] | None = None,
        prefer: Literal["capacity", "price", "latency"] | None = None,
        latency: Sequence[str] | None = None,
        **options: Unpack[WriteOptions],
    ) -> CellCreationView:
        """Create a VM in the cell that suits it best.

        A VM to create or to plan. ``spec`` is a merge patch over the spec of the ``template``:
        null removes a value. ``flavor`` sets the size, unless the spec has one. The size of a
        disk with an image is optional, and so is that of the first disk if the flavor has one.
        ``os`` fills in the firmware, devices and first disk that this system needs; it
        overrides the template, and ``spec`` overrides it. With ``cloud``, the VM is created
        there, by that cloud's maps of flavors, images and networks. ``link`` is the link state
        of all NICs, also of the template's.

        The cell must have every ``cell_label``. ``latency`` has the client's own measurements.

        ``POST /api/v1/federation/vms``
        """
        return self._calls.send(
            "POST",
            "/api/v1/federation/vms",
            {"cell_label": cell_label, "prefer": prefer, "latency": latency},
            {
                "name": name,
                "description": description,
                "template": template,
                "spec": spec,
                "labels": labels,
                "flavor": flavor,
                "cloud_init": cloud_init,
                "os": os,
                "expiry": expiry,
                "cloud": cloud,
                "link": link,
            },
            **options,
        ).decode(CellCreationView)

    def plan_create_anywhere(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        template: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        flavor: str | UnsetType | None = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        expiry: inputs.ExpiryOrder | UnsetType | None = UNSET,
        cloud: str | UnsetType | None = UNSET,
        link: Literal["down", "up"] | UnsetType = UNSET,
        cell_label: Sequence[str] | None = None,
        prefer: Literal["capacity", "price", "latency"] | None = None,
        latency: Sequence[str] | None = None,
    ) -> CellPlanView:
        """Return what ``create_anywhere`` would do, and change nothing.

        A VM to create or to plan. ``spec`` is a merge patch over the spec of the ``template``:
        null removes a value. ``flavor`` sets the size, unless the spec has one. The size of a
        disk with an image is optional, and so is that of the first disk if the flavor has one.
        ``os`` fills in the firmware, devices and first disk that this system needs; it
        overrides the template, and ``spec`` overrides it. With ``cloud``, the VM is created
        there, by that cloud's maps of flavors, images and networks. ``link`` is the link state
        of all NICs, also of the template's.

        The cell must have every ``cell_label``. ``latency`` has the client's own measurements.

        ``POST /api/v1/federation/vms``
        """
        return self._calls.send(
            "POST",
            "/api/v1/federation/vms",
            {"cell_label": cell_label, "prefer": prefer, "latency": latency, "dry_run": True},
            {
                "name": name,
                "description": description,
                "template": template,
                "spec": spec,
                "labels": labels,
                "flavor": flavor,
                "cloud_init": cloud_init,
                "os": os,
                "expiry": expiry,
                "cloud": cloud,
                "link": link,
            },
        ).decode(CellPlanView)

    def get_cloud_price(self, vm: str) -> CloudPriceView:
        """Get the monthly price of a VM at a cloud.

        ``GET /api/v1/vms/{vm}/cloud-price``
        """
        return self._calls.send("GET", f"/api/v1/vms/{segment(vm)}/cloud-price").decode(
            CloudPriceView
        )

    def migrate_to_cloud(
        self,
        vm: str,
        *,
        cloud: str,
        flavor: str | UnsetType | None = UNSET,
        networks: Sequence[str] | UnsetType | None = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        target: str | UnsetType | None = UNSET,
        shutdown_timeout_s: int | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Shut a VM down and move it to a cloud; the original stays, stopped and held
        (preview).

        Moves a VM to ``cloud``, through a backup in ``target``. ``flavor`` and ``networks`` are
        names that the cloud maps; by default the VM's own. The guest is powered off if it has
        not shut down after ``shutdown_timeout_s``. ``allow_clear`` confirms that encrypted
        disks leave the protection of the tenant's key.

        ``POST /api/v1/vms/{vm}/actions/migrate-to-cloud``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate-to-cloud",
            None,
            {
                "cloud": cloud,
                "flavor": flavor,
                "networks": networks,
                "allow_clear": allow_clear,
                "target": target,
                "shutdown_timeout_s": shutdown_timeout_s,
            },
            **options,
        )

    def plan_migrate_to_cloud(
        self,
        vm: str,
        *,
        cloud: str,
        flavor: str | UnsetType | None = UNSET,
        networks: Sequence[str] | UnsetType | None = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        target: str | UnsetType | None = UNSET,
        shutdown_timeout_s: int | UnsetType = UNSET,
    ) -> CloudMovePlan:
        """Return what ``migrate_to_cloud`` would do, and change nothing.

        Moves a VM to ``cloud``, through a backup in ``target``. ``flavor`` and ``networks`` are
        names that the cloud maps; by default the VM's own. The guest is powered off if it has
        not shut down after ``shutdown_timeout_s``. ``allow_clear`` confirms that encrypted
        disks leave the protection of the tenant's key.

        ``POST /api/v1/vms/{vm}/actions/migrate-to-cloud``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate-to-cloud",
            {"dry_run": True},
            {
                "cloud": cloud,
                "flavor": flavor,
                "networks": networks,
                "allow_clear": allow_clear,
                "target": target,
                "shutdown_timeout_s": shutdown_timeout_s,
            },
        ).decode(CloudMovePlan)

    def migrate_back(
        self, vm: str, *, confirm_off: bool | UnsetType = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Stop a moved VM at its cloud, and free its original; no data is brought back.

        ``confirm_off`` states that no instance of the VM runs, where the provider cannot show
        it.

        ``POST /api/v1/vms/{vm}/actions/migrate-back``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate-back",
            None,
            {"confirm_off": confirm_off},
            **options,
        )

    def plan_migrate_back(
        self, vm: str, *, confirm_off: bool | UnsetType = UNSET
    ) -> CloudReturnPlan:
        """Return what ``migrate_back`` would do, and change nothing.

        ``confirm_off`` states that no instance of the VM runs, where the provider cannot show
        it.

        ``POST /api/v1/vms/{vm}/actions/migrate-back``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/migrate-back",
            {"dry_run": True},
            {"confirm_off": confirm_off},
        ).decode(CloudReturnPlan)

    def export(
        self,
        vm: str,
        *,
        disks: Sequence[str] | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Open a VM's disks for a download, all at one point in time.

        ``disks``: the names of the disks to export; by default all. ``allow_clear`` confirms
        that a VM's encrypted disks are exported in clear.

        Returns when ``exports.read`` can begin.

        ``POST /api/v1/vms/{vm}/actions/export``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/export",
            None,
            {"disks": disks, "allow_clear": allow_clear},
            phase="transfer",
            **options,
        )

    def plan_export(
        self,
        vm: str,
        *,
        disks: Sequence[str] | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
    ) -> ExportPlan:
        """Return what ``export`` would do, and change nothing.

        ``disks``: the names of the disks to export; by default all. ``allow_clear`` confirms
        that a VM's encrypted disks are exported in clear.

        ``POST /api/v1/vms/{vm}/actions/export``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/export",
            {"dry_run": True},
            {"disks": disks, "allow_clear": allow_clear},
        ).decode(ExportPlan)

    def create_image(
        self,
        vm: str,
        *,
        name: str,
        clean: bool | UnsetType = UNSET,
        replace: bool | UnsetType = UNSET,
        share_identity: bool | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        disk: str | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Create an image from a VM's disk.

        An image ``name`` of a VM's ``disk``, by default its first. ``clean``: a temporary clone
        first removes the guest's identity, for which it needs cloud-init. ``replace``: take
        over the name of an image; existing VMs keep their build. ``share_identity`` confirms
        that other tenants may get an image that was not cleaned.

        ``POST /api/v1/vms/{vm}/actions/create-image``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/create-image",
            None,
            {
                "name": name,
                "clean": clean,
                "replace": replace,
                "share_identity": share_identity,
                "allow_clear": allow_clear,
                "disk": disk,
            },
            **options,
        )

    def plan_create_image(
        self,
        vm: str,
        *,
        name: str,
        clean: bool | UnsetType = UNSET,
        replace: bool | UnsetType = UNSET,
        share_identity: bool | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        disk: str | UnsetType | None = UNSET,
    ) -> CapturePlan:
        """Return what ``create_image`` would do, and change nothing.

        An image ``name`` of a VM's ``disk``, by default its first. ``clean``: a temporary clone
        first removes the guest's identity, for which it needs cloud-init. ``replace``: take
        over the name of an image; existing VMs keep their build. ``share_identity`` confirms
        that other tenants may get an image that was not cleaned.

        ``POST /api/v1/vms/{vm}/actions/create-image``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/create-image",
            {"dry_run": True},
            {
                "name": name,
                "clean": clean,
                "replace": replace,
                "share_identity": share_identity,
                "allow_clear": allow_clear,
                "disk": disk,
            },
        ).decode(CapturePlan)

    def create_template(
        self,
        vm: str,
        *,
        name: str,
        clean: bool | UnsetType = UNSET,
        replace: bool | UnsetType = UNSET,
        share_identity: bool | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        description: str | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Create a template from a VM, with an image of each disk.

        A template ``name`` with a VM's settings, and an image NAME-DISK of each disk but
        volumes. ``clean`` and ``share_identity`` are as for an image. ``replace``: take over
        the names of a template and of images; existing VMs keep their builds.

        ``POST /api/v1/vms/{vm}/actions/create-template``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/create-template",
            None,
            {
                "name": name,
                "clean": clean,
                "replace": replace,
                "share_identity": share_identity,
                "allow_clear": allow_clear,
                "description": description,
            },
            **options,
        )

    def plan_create_template(
        self,
        vm: str,
        *,
        name: str,
        clean: bool | UnsetType = UNSET,
        replace: bool | UnsetType = UNSET,
        share_identity: bool | UnsetType = UNSET,
        allow_clear: bool | UnsetType = UNSET,
        description: str | UnsetType = UNSET,
    ) -> CapturePlan:
        """Return what ``create_template`` would do, and change nothing.

        A template ``name`` with a VM's settings, and an image NAME-DISK of each disk but
        volumes. ``clean`` and ``share_identity`` are as for an image. ``replace``: take over
        the names of a template and of images; existing VMs keep their builds.

        ``POST /api/v1/vms/{vm}/actions/create-template``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/create-template",
            {"dry_run": True},
            {
                "name": name,
                "clean": clean,
                "replace": replace,
                "share_identity": share_identity,
                "allow_clear": allow_clear,
                "description": description,
            },
        ).decode(CapturePlan)

    def reclaim(
        self, vm: str, *, confirm_off: bool | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> VmView:
        """Take back a VM that has migrated to another cluster, or is migrating.

        ``confirm_off``: confirms that the VM is off in the other cluster, and stays off.

        ``POST /api/v1/vms/{vm}/actions/reclaim``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/reclaim",
            None,
            {"confirm_off": confirm_off},
            **options,
        ).decode(VmView)

    def clone_copy(
        self,
        vm: str,
        *,
        copy_at: datetime | UnsetType | None = UNSET,
        name: str,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Create a VM from a copy that a standby VM has.

        A new VM ``name`` from a standby VM's newest copy of ``copy_at`` or earlier.

        ``POST /api/v1/vms/{vm}/actions/clone-copy``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/clone-copy",
            None,
            {"copy_at": copy_at, "name": name},
            **options,
        )

    def plan_clone_copy(
        self, vm: str, *, copy_at: datetime | UnsetType | None = UNSET, name: str
    ) -> PlanView:
        """Return what ``clone_copy`` would do, and change nothing.

        A new VM ``name`` from a standby VM's newest copy of ``copy_at`` or earlier.

        ``POST /api/v1/vms/{vm}/actions/clone-copy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/clone-copy",
            {"dry_run": True},
            {"copy_at": copy_at, "name": name},
        ).decode(PlanView)

    def encrypt(
        self, vm: str, *, mib_per_s: int | UnsetType = UNSET, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Encrypt the disks of a VM with its tenant's key, running or not.

        ``mib_per_s`` limits the copy rate; 0 for no limit.

        ``POST /api/v1/vms/{vm}/actions/encrypt``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/encrypt",
            None,
            {"mib_per_s": mib_per_s},
            **options,
        )

    def plan_encrypt(self, vm: str, *, mib_per_s: int | UnsetType = UNSET) -> PlanView:
        """Return what ``encrypt`` would do, and change nothing.

        ``mib_per_s`` limits the copy rate; 0 for no limit.

        ``POST /api/v1/vms/{vm}/actions/encrypt``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vms/{segment(vm)}/actions/encrypt",
            {"dry_run": True},
            {"mib_per_s": mib_per_s},
        ).decode(PlanView)
