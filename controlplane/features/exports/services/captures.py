"""Starts and plans captures: images and templates that are made from a VM."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.resources.image_builds import outgrown_templates
from controlplane.features.exports.commands.captures import RequestCapture
from controlplane.features.exports.commands.exports import export_blocker
from controlplane.features.exports.sagas.capture import CAPTURING
from controlplane.features.exports.schemas import (
    CaptureOrder,
    CapturePlan,
    ImageCaptureOrder,
    TemplateCaptureOrder,
)
from controlplane.features.exports.services.definitions import (
    disk_faults,
    template_spec,
)
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_any_vm, needs
from controlplane.services.spec.validation import name_faults
from controlplane.services.spec.vm_copies import copied_spec, matching_flavor
from controlplane.services.vm.clear_data import check_clear_allowed
from shared.derived.vm_properties import settings_hold
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.model import Vm
from shared.records.images import SHARED_IDENTITY, Image
from shared.records.templates import Template
from shared.text.units import GIB

NAME_MAX = 63
# Whoever may clone a VM can read its disks already.
_FOR_IMAGES = (write_permission(Image), Permission.VMS_WRITE)
_FOR_TEMPLATES = (write_permission(Template), *_FOR_IMAGES)


@needs(*_FOR_IMAGES)
async def create_image(
    context: Context, principal: Principal, reference: str, order: ImageCaptureOrder
) -> OperationView:
    """Start to create an image from a VM's disk; the operation's target is the image.

    Raises Forbidden, NotFound, ValidationFailed, NameTaken, StateConflict, DiskFull, and what
    committing raises.
    """
    return await start_operation(context, await _for_image(context, principal, reference, order))


@needs(*_FOR_IMAGES)
async def plan_image(
    context: Context, principal: Principal, reference: str, order: ImageCaptureOrder
) -> CapturePlan:
    """Return what ``create_image`` would create. Raises the same."""
    return await _plan(context, await _for_image(context, principal, reference, order))


@needs(*_FOR_TEMPLATES)
async def create_template(
    context: Context, principal: Principal, reference: str, order: TemplateCaptureOrder
) -> OperationView:
    """Start to create a template from a VM; the operation's target is its first image.

    Raises what ``create_image`` raises.
    """
    return await start_operation(context, await _for_template(context, principal, reference, order))


@needs(*_FOR_TEMPLATES)
async def plan_template(
    context: Context, principal: Principal, reference: str, order: TemplateCaptureOrder
) -> CapturePlan:
    """Return what ``create_template`` would create. Raises the same."""
    return await _plan(context, await _for_template(context, principal, reference, order))


async def _plan(context: Context, command: RequestCapture) -> CapturePlan:
    await dry_run(context, command)
    return CapturePlan(images=tuple(command.images.values()), notes=command.notes)


async def _for_image(
    context: Context, principal: Principal, reference: str, order: ImageCaptureOrder
) -> RequestCapture:
    vm = _source(context, principal, reference)
    disk = order.disk or vm.spec.disks[0].name
    if faults := (*name_faults(order.name), *disk_faults(vm, {"/disk": disk})):
        raise ValidationFailed(faults)
    command = await _command(context, principal, vm, order, {disk: order.name})
    size_gib = next(found.size_gib for found in vm.spec.disks if found.name == disk)
    templates = (stored.record for stored in context.state.all_of(Template))
    notes = outgrown_templates(templates, vm.tenant, order.name, size_gib * GIB)
    return replace(command, notes=(*command.notes, *notes))


async def _for_template(
    context: Context, principal: Principal, reference: str, order: TemplateCaptureOrder
) -> RequestCapture:
    vm = _source(context, principal, reference)
    if why := settings_hold(vm):
        raise StateConflict(f"cannot create a template from {vm.name!r}: {why}")
    # A volume as the first disk is what the guest boots from.
    own = [disk for index, disk in enumerate(vm.spec.disks) if not (index and disk.volume)]
    images = {disk.name: f"{order.name}-{disk.name}" for disk in own}
    if faults := (*name_faults(order.name), *_length_faults(images)):
        raise ValidationFailed(faults)
    spec = copied_spec(vm, images)
    flavor = matching_flavor(context.state, vm.tenant, vm, spec)
    template = Template(
        id="",
        name=order.name,
        tenant=vm.tenant,
        created_at=context.clock.now(),
        description=order.description,
        labels={},
        flavor=None if flavor is None else flavor.name,
        spec=template_spec(spec, images),
    )
    command = await _command(context, principal, vm, order, images)
    volumes = (disk.name for disk in vm.spec.disks if disk.name not in images)
    notes = (f"the template lacks disk {name!r}, which is a volume" for name in volumes)
    return replace(command, template=template, notes=(*command.notes, *notes))


def _source(context: Context, principal: Principal, reference: str) -> Vm:
    vm = find_any_vm(context, principal, reference).record
    if why := export_blocker(vm):
        raise StateConflict(f"cannot create an image from {vm.name!r}: {why}")
    return vm


def _length_faults(images: dict[str, str]) -> Iterator[FieldError]:
    longest = max(images.values(), key=len)
    if len(longest) > NAME_MAX:
        message = f"is too long: the image {longest!r} would have more than {NAME_MAX} characters"
        yield FieldError("/name", "too_long", message)


async def _command(
    context: Context, principal: Principal, vm: Vm, order: CaptureOrder, images: dict[str, str]
) -> RequestCapture:
    check_clear_allowed(vm, images, is_allowed=order.allow_clear)
    check_capacity(context)
    await context.images.check_space()
    return RequestCapture(
        vm_id=vm.id,
        images=images,
        reader=context.replica,
        replaces=order.replace,
        may_share=order.share_identity,
        seed=context.new_id("seed") if order.clean else "",
        notes=() if order.clean else (f"{SHARED_IDENTITY}; --clean removes them",),
        steps=CAPTURING.names,
        no_return=CAPTURING.no_return,
        by=principal.author,
    )
