"""Defines the methods of ``client.vm_groups``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..transport import Page
from ..views.plan import PlanView
from ..views.vm_group import GroupLoadView, MemberAddress, VmGroupPlan, VmGroupView


class VmGroupsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[VmGroupView, ...]:
        """List VM groups, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/vm-groups``
        """
        return self._calls.collect(VmGroupView, "/api/v1/vm-groups", {}, limit)

    def get(self, vm_group: str) -> VmGroupView:
        """Get one VM group by id or name.

        ``GET /api/v1/vm-groups/{vm_group}``
        """
        return self._calls.send("GET", f"/api/v1/vm-groups/{segment(vm_group)}").decode(VmGroupView)

    def delete(self, vm_group: str, **options: Unpack[WriteOptions]) -> VmGroupView:
        """Delete a VM group, and its members with their disks; volumes and kept members stay.

        ``DELETE /api/v1/vm-groups/{vm_group}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/vm-groups/{segment(vm_group)}", **options
        ).decode(VmGroupView)

    def plan_delete(self, vm_group: str) -> VmGroupView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/vm-groups/{vm_group}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/vm-groups/{segment(vm_group)}", {"dry_run": True}
        ).decode(VmGroupView)

    def create(
        self,
        *,
        template: str,
        image: str | UnsetType = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        count: int | UnsetType = UNSET,
        scaling: inputs.ScalingPatch | UnsetType | None = UNSET,
        ready: str | UnsetType = UNSET,
        spread: str | UnsetType | None = UNSET,
        old_first: bool | UnsetType = UNSET,
        times: inputs.TimesPatch | UnsetType = UNSET,
        name: str,
        **options: Unpack[WriteOptions],
    ) -> VmGroupView:
        """Create a group of identical VMs from a template.

        By default, a group has one member, which is ready when its guest agent answers. A
        member that was ready and then fails for ``times.replace_after_s`` is deleted with its
        disks.

        ``POST /api/v1/vm-groups``
        """
        return self._calls.send(
            "POST",
            "/api/v1/vm-groups",
            None,
            {
                "template": template,
                "image": image,
                "cloud_init": cloud_init,
                "count": count,
                "scaling": scaling,
                "ready": ready,
                "spread": spread,
                "old_first": old_first,
                "times": times,
                "name": name,
            },
            **options,
        ).decode(VmGroupView)

    def plan_create(
        self,
        *,
        template: str,
        image: str | UnsetType = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        count: int | UnsetType = UNSET,
        scaling: inputs.ScalingPatch | UnsetType | None = UNSET,
        ready: str | UnsetType = UNSET,
        spread: str | UnsetType | None = UNSET,
        old_first: bool | UnsetType = UNSET,
        times: inputs.TimesPatch | UnsetType = UNSET,
        name: str,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        By default, a group has one member, which is ready when its guest agent answers. A
        member that was ready and then fails for ``times.replace_after_s`` is deleted with its
        disks.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/vm-groups``
        """
        return self._calls.send(
            "POST",
            "/api/v1/vm-groups",
            {"replaces": replaces, "dry_run": True},
            {
                "template": template,
                "image": image,
                "cloud_init": cloud_init,
                "count": count,
                "scaling": scaling,
                "ready": ready,
                "spread": spread,
                "old_first": old_first,
                "times": times,
                "name": name,
            },
        ).decode(PlanView)

    def update(
        self,
        vm_group: str,
        *,
        template: str | UnsetType = UNSET,
        image: str | UnsetType = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        count: int | UnsetType = UNSET,
        scaling: inputs.ScalingPatch | UnsetType | None = UNSET,
        ready: str | UnsetType = UNSET,
        spread: str | UnsetType | None = UNSET,
        old_first: bool | UnsetType = UNSET,
        times: inputs.TimesPatch | UnsetType = UNSET,
        confirm: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> VmGroupView:
        """Scale a VM group, change its settings, or start a rolling update.

        A change of ``template``, ``image`` or ``cloud_init`` starts a rolling update.
        ``confirm`` lets the group delete members again after a restore of the control plane.

        ``PATCH /api/v1/vm-groups/{vm_group}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vm-groups/{segment(vm_group)}",
            None,
            {
                "template": template,
                "image": image,
                "cloud_init": cloud_init,
                "count": count,
                "scaling": scaling,
                "ready": ready,
                "spread": spread,
                "old_first": old_first,
                "times": times,
                "confirm": confirm,
            },
            **options,
        ).decode(VmGroupView)

    def plan_update(
        self,
        vm_group: str,
        *,
        template: str | UnsetType = UNSET,
        image: str | UnsetType = UNSET,
        cloud_init: inputs.CloudInit | UnsetType | None = UNSET,
        count: int | UnsetType = UNSET,
        scaling: inputs.ScalingPatch | UnsetType | None = UNSET,
        ready: str | UnsetType = UNSET,
        spread: str | UnsetType | None = UNSET,
        old_first: bool | UnsetType = UNSET,
        times: inputs.TimesPatch | UnsetType = UNSET,
        confirm: bool | UnsetType = UNSET,
    ) -> VmGroupPlan:
        """Return what ``update`` would do, and change nothing.

        A change of ``template``, ``image`` or ``cloud_init`` starts a rolling update.
        ``confirm`` lets the group delete members again after a restore of the control plane.

        ``PATCH /api/v1/vm-groups/{vm_group}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/vm-groups/{segment(vm_group)}",
            {"dry_run": True},
            {
                "template": template,
                "image": image,
                "cloud_init": cloud_init,
                "count": count,
                "scaling": scaling,
                "ready": ready,
                "spread": spread,
                "old_first": old_first,
                "times": times,
                "confirm": confirm,
            },
        ).decode(VmGroupPlan)

    def rollback(self, vm_group: str, **options: Unpack[WriteOptions]) -> VmGroupView:
        """Return a VM group to its previous version, by a rolling update.

        ``POST /api/v1/vm-groups/{vm_group}/actions/rollback``
        """
        return self._calls.send(
            "POST", f"/api/v1/vm-groups/{segment(vm_group)}/actions/rollback", None, {}, **options
        ).decode(VmGroupView)

    def release(self, vm_group: str, **options: Unpack[WriteOptions]) -> VmGroupView:
        """Delete a VM group, and keep its members as ordinary VMs.

        ``POST /api/v1/vm-groups/{vm_group}/actions/release``
        """
        return self._calls.send(
            "POST", f"/api/v1/vm-groups/{segment(vm_group)}/actions/release", None, {}, **options
        ).decode(VmGroupView)

    def release_member(
        self, vm_group: str, vm: str, **options: Unpack[WriteOptions]
    ) -> VmGroupView:
        """Make a member an ordinary VM; the group adds another if it then has too few.

        ``POST /api/v1/vm-groups/{vm_group}/members/{vm}/actions/release``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/vm-groups/{segment(vm_group)}/members/{segment(vm)}/actions/release",
            None,
            {},
            **options,
        ).decode(VmGroupView)

    def list_addresses(self, vm_group: str) -> tuple[MemberAddress, ...]:
        """List the addresses of the ready members.

        ``GET /api/v1/vm-groups/{vm_group}/addresses``
        """
        return (
            self._calls.send("GET", f"/api/v1/vm-groups/{segment(vm_group)}/addresses")
            .decode(Page[MemberAddress])
            .items
        )

    def get_load(self, vm_group: str, *, timezone: str | None = None) -> GroupLoadView:
        """Get the members' CPU use, and a suggested schedule.

        ``timezone`` is that of the suggested schedule.

        ``GET /api/v1/vm-groups/{vm_group}/load``
        """
        return self._calls.send(
            "GET", f"/api/v1/vm-groups/{segment(vm_group)}/load", {"timezone": timezone}
        ).decode(GroupLoadView)
