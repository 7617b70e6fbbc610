"""Lists the resource kinds of the core; ``feature_loader.py`` adds those of features."""

from __future__ import annotations

from typing import Any

from controlplane.services.identity.accounts import SERVICE_ACCOUNTS, USERS
from controlplane.services.identity.tenants import TENANTS
from controlplane.services.pools.changes import POOLS
from controlplane.services.resources.flavors import FLAVORS
from controlplane.services.resources.images import IMAGES
from controlplane.services.resources.named_resources import ResourceKind
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.resources.placement_rules import PLACEMENT_RULES
from controlplane.services.resources.ssh_keys import SSH_KEYS
from controlplane.services.resources.templates import TEMPLATES
from controlplane.services.vm.volumes import VOLUMES

CORE_KINDS: tuple[ResourceKind[Any, Any, Any], ...] = (
    IMAGES,
    VOLUMES,
    NETWORKS,
    FLAVORS,
    TEMPLATES,
    SSH_KEYS,
    TENANTS,
    USERS,
    SERVICE_ACCOUNTS,
    PLACEMENT_RULES,
    POOLS,
)
