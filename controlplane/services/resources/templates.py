"""Serves templates."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.templates import CreateTemplate, DeleteTemplate
from controlplane.commands.shared_objects import usable
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.resources.named_resources import ResourceKind, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs
from controlplane.services.spec.cloud_init import seal, whole_env
from controlplane.services.spec.containers import given_env, without_env_values
from controlplane.services.spec.os_presets import for_windows
from controlplane.services.spec.vm_defaults import check_template
from shared.parts.containers import ContainerSpec
from shared.parts.spec_parts import OsPreset
from shared.records.cloud_init import Seed
from shared.records.flavors import Flavor
from shared.records.spec_patch import SpecParts, merged
from shared.records.templates import Template
from shared.text.names import Labels, Name, OneLine, Reference


class NewTemplate(Struct, frozen=True, kw_only=True):
    """Defaults for new VMs: any part of a VM's description except cloud-init data."""

    name: Name
    description: OneLine = ""
    labels: Labels = {}
    flavor: Reference | None = None
    spec: SpecParts = SpecParts()
    os: OsPreset | None = None


class TemplateView(Struct, frozen=True, kw_only=True):
    """``spec`` has only the fields that the template sets."""

    id: str
    name: str
    tenant: str
    created_at: datetime
    description: str
    labels: Labels
    flavor: str | None
    spec: SpecParts


class TemplateList(Struct, frozen=True, kw_only=True):
    items: tuple[TemplateView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(Template))
async def create_template(context: Context, principal: Principal, new: NewTemplate) -> TemplateView:
    """Create a template and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, IMAGES_LEVEL, "templates")
    tenant = principal.scope.tenant
    flavor = usable(context.state, Flavor, new.flavor, tenant) if new.flavor else None
    template = Template(
        id="",
        name=new.name,
        tenant=tenant,
        created_at=context.clock.now(),
        description=new.description,
        labels=new.labels,
        flavor=new.flavor,
        spec=without_env_values(for_windows(new.spec, SpecParts(), flavor) if new.os else new.spec),
    )
    check_template(context.state, template)
    command = CreateTemplate(template=template, by=principal.author)
    if new.spec.container:
        container = merged(ContainerSpec(), new.spec.container)
        if env := whole_env(context, container, given_env(new.spec), None):
            seed = seal(context, tenant, Seed(hostname="", env=env))
            command = replace(command, template=replace(template, seed=seed.id), seed=seed)
    return item_after(context, TEMPLATES, await context.execute(command))


TEMPLATES = ResourceKind(
    record=Template,
    item=TemplateView,
    listing=TemplateList,
    view=lambda _, stored: view_from(TemplateView, stored.record),
    delete=lambda template_id, by: DeleteTemplate(template_id=template_id, by=by),
    deletes="Delete a template; VMs that were created from it do not change",
    create=create_template,
    creates="Create a template: defaults for new VMs",
    is_shared=True,
)
