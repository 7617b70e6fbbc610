"""Records security groups: the firewall rules that a tenant gives to its VMs' NICs."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record
from shared.parts.firewall import FirewallRule

# Follows a direction in an audit record's field, which has all removed and added rules as texts.
CHANGED_RULES = ".changed_rules"


class SecurityGroup(Record, frozen=True, kw_only=True):
    """A NIC with groups passes the connections that any of their rules allows, and no others.

    NICs and rules refer to a group by its name, so backups and templates do too. A group is never
    renamed, and is not deleted while a NIC or another group refers to it.
    """

    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    description: str = ""
    inbound: tuple[FirewallRule, ...] = ()
    outbound: tuple[FirewallRule, ...] = ()
