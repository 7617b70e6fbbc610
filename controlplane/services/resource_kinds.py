"""Lists the resource kinds that the API serves."""

from __future__ import annotations

from typing import Any

from controlplane.features.alerts.services.alert_routes import ALERT_ROUTES
from controlplane.features.alerts.services.silences import SILENCES
from controlplane.features.backups.services.backup_plans import BACKUP_PLANS
from controlplane.features.backups.services.backup_targets import BACKUP_TARGETS
from controlplane.features.backups.services.vaults import VAULTS
from controlplane.features.costs.services.price_lists import PRICE_LISTS
from controlplane.features.imports.services.imports import IMPORTS
from controlplane.features.imports.services.sources import IMPORT_SOURCES
from controlplane.features.sign_on.services.providers import IDENTITY_PROVIDERS
from controlplane.features.standbys.services.standbys import STANDBYS
from controlplane.features.webhooks.services.sinks import EVENT_SINKS
from controlplane.features.webhooks.services.webhooks import WEBHOOKS
from controlplane.services.identity.accounts import SERVICE_ACCOUNTS, USERS
from controlplane.services.identity.tenants import TENANTS
from controlplane.services.resources.flavors import FLAVORS
from controlplane.services.resources.images import IMAGES
from controlplane.services.resources.named_resources import ResourceKind
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.resources.placement_rules import PLACEMENT_RULES
from controlplane.services.resources.ssh_keys import SSH_KEYS
from controlplane.services.resources.templates import TEMPLATES
from controlplane.services.vm.volumes import VOLUMES

# One for each of ``record_kinds.RESOURCES``. Routes and answers to repeated requests are built from
# these.
RESOURCE_KINDS: tuple[ResourceKind[Any, Any, Any], ...] = (
    IMAGES,
    VOLUMES,
    NETWORKS,
    FLAVORS,
    TEMPLATES,
    SSH_KEYS,
    TENANTS,
    USERS,
    SERVICE_ACCOUNTS,
    IDENTITY_PROVIDERS,
    PLACEMENT_RULES,
    SILENCES,
    ALERT_ROUTES,
    VAULTS,
    BACKUP_TARGETS,
    BACKUP_PLANS,
    STANDBYS,
    # Before imports, since their ids begin alike.
    IMPORT_SOURCES,
    IMPORTS,
    PRICE_LISTS,
    WEBHOOKS,
    EVENT_SINKS,
)
