"""Describes tenants' keys and the encryption of disks."""

from shared.catalog.entries import Audited, Problem, Routine

ENTRIES = (
    Routine("tenant.key_created", "got a key for its disks", of_tenant=True),
    Routine("tenant.key_sent", "had its key sent to a new key server", of_tenant=True),
    Routine("tenant.key_changed", "had its key wrapped again", of_tenant=True),
    Routine("tenant.key_available", "has its key from the key server again", of_tenant=True),
    Problem("tenant.key_unreachable", "has a key server that is unreachable", of_tenant=True),
    Problem("tenant.key_refused", "has a key that its key server refuses", of_tenant=True),
    Problem("tenant.key_destruction_scheduled", "has a key to be destroyed", of_tenant=True),
    Routine("tenant.key_restored", "keeps its key after all", of_tenant=True),
    Routine("tenant.key_destroyed", "had its key destroyed", of_tenant=True),
    Routine("tenant.key_recovered", "got its key back from a node", of_tenant=True),
    Routine("vm.encrypted", "had its disks encrypted"),
    Audited("tenant", "create_key send_key set_key destroy_key restore_key erase_key"),
    Audited("vm", "encrypt"),
)
