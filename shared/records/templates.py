"""Records templates: named defaults for new VMs."""

from __future__ import annotations

from datetime import datetime

from shared.model import DEFAULT_TENANT, Record
from shared.records.spec_patch import SpecParts
from shared.text.names import Labels


class Template(Record, frozen=True, kw_only=True):
    """The defaults of VMs that are made with it; a VM's own request overrides them.

    Flavor, images, networks and SSH keys are names here, and looked up when a VM is made. A
    template never changes: to replace one, delete it and make another of that name.
    """

    name: str
    tenant: str = DEFAULT_TENANT
    created_at: datetime
    description: str = ""
    labels: Labels
    flavor: str | None = None
    spec: SpecParts = SpecParts()
    # The id of the encrypted values of a container's environment.
    seed: str | None = None
