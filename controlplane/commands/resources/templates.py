"""Creates and deletes templates. VMs created from them stay as they are."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from shared.model import DEFAULT_TENANT
from shared.records.cloud_init import SealedSeed
from shared.records.identity import Share
from shared.records.templates import Template


class CreateTemplate(Struct, frozen=True, kw_only=True, tag="create_template"):
    """Returns the template's id. Raises NameTaken, UpgradeUnfinished.

    ``template`` is complete except for its id and its time. One with environment values in
    ``seed`` begins unshared, since whoever may use it can read them in a guest.
    """

    template: Template
    seed: SealedSeed | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "templates")
        template_id = make_named(transaction, self.template, self.by)
        if self.seed is not None:
            transaction.put(self.seed)
            if self.template.tenant == DEFAULT_TENANT:
                transaction.put(Share(id=template_id, tenants=()))
        return template_id


class DeleteTemplate(Struct, frozen=True, kw_only=True, tag="delete_template"):
    """Returns the template's id. Raises NotFound."""

    template_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        template = transaction.resource(Template, self.template_id)
        if template.seed is not None:
            transaction.delete(SealedSeed, template.seed)
        return delete_named(transaction, template, self.by)
