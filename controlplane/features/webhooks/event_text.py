"""Says in plain words what an event means, and which page of the console shows it. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from urllib.parse import quote

from controlplane.features.alerts.chat import cut
from shared.records.history_entries import Event
from shared.records.webhooks import GAP

NAME_CHARS_MAX = 64
DETAIL_CHARS_MAX = 160
EVENTS_PAGE = "/activity?tab=events"

_NOUNS = {
    "vm": "VM",
    "api_key": "API key",
    "ssh_key": "SSH key",
    "tenant_network": "network",
}
# By the kind of an event, or else by its last word, where "was" and that word would read badly.
_PHRASES = {
    "vm.starting": "starts",
    "vm.running": "runs",
    "vm.stopped": "stopped",
    "vm.shut_off": "shut down",
    "vm.restarting": "reboots",
    "vm.crashed": "crashed",
    "vm.failed": "did not start",
    "vm.start_failed": "did not start",
    "vm.migrating": "moves",
    "vm.migrated": "has moved",
    "vm.migration_undone": "did not move",
    "vm.backup_failed": "was not backed up",
    "vm.lost_with_node": "ended with its node",
    "vm.node_lost": "has lost its node, and goes to another",
    "vm.started_from_standby": "starts from its standby copy",
    "vm.as_recorded": "is as recorded again",
    "vm.changed_outside": "was changed outside NovaCron",
    "vm.leftover": "left files on its node",
    "vm.displaced": "was migrated by another tool",
    "vm.located": "is on a known node again",
    "vm.unproven": "waits after the restore",
    "vm.not_found": "was not found after the restore",
    "vm.disk_moved": "has a disk in another pool",
    "vm.nic_added": "got a NIC",
    "vm.nic_removed": "lost a NIC",
    "vm.resize_postponed": "keeps its size for now",
    "node.lost": "is being removed as lost",
    "node.declared_gone": "was declared gone",
    "node.switched_on": "was switched on again",
    "node.power_unreachable": "has power devices that do not answer",
    "node.power_reachable": "has power devices that answer again",
    "node.unrecorded_vms": "has VMs without a record",
    "node.silent": "is silent",
    "node.off": "is off",
    "node.booted": "has booted",
    "node.came_back": "came back",
    "node.cannot_run_guests": "gets no new VMs",
    "node.runs_guests_again": "can run VMs again",
    "node.switching_off": "is being switched off",
    "node.stays_off": "stays off",
    "node.was_not_off": "was recorded as off, but ran all the time",
    "node.not_switched_off": "is not switched off",
    "node.power_failed": "could not be switched off",
    "node.waits_for_approval": "wants to join, and waits for approval",
    "node.fence_requested": "is to be switched off",
    "node.drain_requested": "is to be drained",
    "cluster.made": "was set up",
    "cluster.leader_stepped_down": "changes its leader",
    "cluster.settings_changed": "has new settings",
    "cluster.upgrade_finalized": "has finished its upgrade",
    "cluster.restored": "was restored from a backup",
    "cluster.recovered": "has recovered from the restore",
    "alert.fired": "fires",
    "alert.resolved": "is over",
    "api_key.ending": "ends soon",
    "backup.damaged": "is damaged",
    "import.old_runs": "has two guests: somebody has started the old one again",
    "import.went_back": "went back to its old guest",
    "user.password_changed": "has a new password",
    "user.login_added": "has a login at an identity provider",
    "user.second_factor_begun": "has enabled a second factor",
    "user.second_factor_ended": "has no second factor any more",
    "session.copied": "was ended: its token was used from two places",
    "service_account.trusted": "trusts tokens of an identity provider",
    "service_account.untrusted": "has lost a trust",
    "api_key.admin_created": "was created for an administrator",
    "api_key.stopping": "stops unless its owner signs on",
    "alert_route.gave_up": "has dropped messages",
    "backup.check_failed": "could not be verified",
    "cluster.ovn_changed": "has a new state of its overlay networks",
    "cluster.rebalance_planned": "has a plan to rebalance",
    "cluster.store_repaired": "has more free space in etcd",
    "import.confirmed_off": "has a confirmation that its old guest is off",
    "import.old_stopped": "has stopped its old guest",
    "node.ovn_changed": "has a new state of its overlay networks",
    "node.power_changed": "has other power devices",
    "node.power_proven": "has power devices that are proven to switch it",
    "node.power_says_off": "runs, but a power device says that it is off",
    "node.power_test_requested": "is to be switched off and on as a test",
    "node.untainted": "has lost a taint",
    "vm.absent": "has no domain on its node any more",
    "vm.files_merged_outside": "has disk files that another tool has merged",
    "vm.found_released": "was released after the cluster's backup, and is only watched",
    "vm.merge_failed": "could not merge its disk files",
    "vm.reboot_failed": "did not reboot",
    "vm.rebound": "was assigned to another node",
    "vm.reset_failed": "was not reset",
    "vm.standby_placed": "has a node for its standby copies",
    "webhook.secret_rotated": "has a new secret",
    "attach_volume_requested": "is to get a volume",
    "detach_volume_requested": "is to give up a volume",
    "delete_snapshot_requested": "is to lose a snapshot",
    "insert_cd_requested": "is to get a CD",
    "eject_cd_requested": "is to give up a CD",
    "grow_disk_requested": "is to get a larger disk",
    "move_disk_requested": "is to get a disk in another pool",
    "remove_disk_requested": "is to lose a disk",
    "restore_requested": "is to be restored from a backup",
    "files_kept": "keeps files that others need",
    "replayed": "gets earlier events again",
    "shared": "has a new list of tenants that may use it",
    "failing": "takes no messages",
    "start_requested": "is to start",
    "stop_requested": "is to stop at once",
    "shutdown_requested": "is to shut down",
    "reboot_requested": "is to reboot",
    "delete_requested": "is to be deleted",
    "migrate_requested": "is to move",
    "reset_requested": "is to be reset",
    "pause_requested": "is to pause",
    "resume_requested": "is to go on",
    "clone_requested": "is to be cloned",
    "snapshot_requested": "is to get a snapshot",
    "revert_requested": "is to go back to a snapshot",
    "rebalance_requested": "is to be rebalanced",
    "role_granted": "got a role",
    "role_revoked": "lost a role",
    "backed_up": "was backed up",
    "ready": "is ready",
    "usable": "is usable",
    "unusable": "is unusable",
    "joined": "has joined",
    "ended": "has ended",
    "failed": "has failed",
    "recovered": "works again",
}
# The last words of kinds that a storm must not hide.
_BAD_ENDS = (
    *("failed", "failing", "crashed", "damaged", "fired", "unusable", "unreachable"),
    *("lost", "lost_with_node", "silent", ".off", "was_not_off", "old_runs"),
)
_DETAILS = ("summary", "detail", "why", "reason")
# The word before a node, by the kind of event and the key of its data.
_NODES = {
    "vm.placed": ("on", "node"),
    "vm.running": ("on", "node"),
    "vm.crashed": ("on", "node"),
    "vm.migrating": ("to", "destination"),
    "vm.migrated": ("to", "destination"),
}
_LIBRARY = ("image", "volume", "network", "tenant_network", "flavor", "template", "ssh_key")
_PAGES = {
    "vm": "/vms/{}",
    "node": "/nodes/{}",
    "cluster": "/cluster",
    "alert": "/",
    "backup": "/backups",
    "standby": "/standbys",
    "webhook": "/webhooks",
    "price_list": "/costs?tab=prices",
    "user": "/access?tab=users",
    "service_account": "/access?tab=service-accounts",
    "api_key": "/access?tab=keys",
    "identity_provider": "/access?tab=providers&provider={}",
    "import": "/imports?import={}",
    "import_source": "/imports?source={}",
    **{
        each: f"/library?tab={each.removeprefix('tenant_').replace('_', '-')}&q={{}}"
        for each in _LIBRARY
    },
}


def subject_of(event: Event, names: Mapping[str, str]) -> str:
    """Return an event's object; ``names`` has the tenants and nodes to be named, by their ids."""
    word = event.kind.partition(".")[0]
    if word in ("cluster", "history"):
        return f"the {word}"
    if word == "alert":
        return "an alert"
    subject = f"{_noun(word)} {cut(event.name or event.object, NAME_CHARS_MAX)}".rstrip()
    tenant = names.get(event.tenant) if word != "tenant" else None
    return f"{subject} of tenant {tenant}" if tenant else subject


def predicate_of(event: Event, names: Mapping[str, str]) -> str:
    """Return what has happened to an event's object, also for a kind that has no words here."""
    data, word = event.data, event.kind.partition(".")[2]
    if event.kind == GAP:
        return f"lacks the events {period(data['from'], data['to'])}"
    text = _PHRASES.get(event.kind) or _PHRASES.get(word) or _guess_phrase(word)
    preposition, key = _NODES.get(event.kind, ("", ""))
    if node := names.get(str(data.get(key))):
        text += f" {preposition} {node}"
    detail = next((data[key] for key in _DETAILS if data.get(key)), None)
    if isinstance(changed := data.get("changed"), list | tuple) and changed:
        detail = ", ".join(map(str, changed))
    return f"{text} ({cut(detail, DETAIL_CHARS_MAX)})" if isinstance(detail, str) else text


def kind_in_words(kind: str) -> str:
    """Return a kind for a list of counts, such as "VM start failed"."""
    subject, _, word = kind.partition(".")
    return f"{_noun(subject)} {_spaced(word)}".rstrip()


def is_problem(kind: str) -> bool:
    return kind == GAP or kind.endswith(_BAD_ENDS)


def page_of(event: Event) -> str:
    """Return the path of the page of an event's object; without one, that of the events."""
    subject, _, word = event.kind.partition(".")
    page = _PAGES.get(subject, EVENTS_PAGE)
    if word in ("deleted", "removed") or ("{}" in page and not event.name):
        return EVENTS_PAGE
    return page.format(quote(event.name, safe=""))


def period(since: datetime, until: datetime) -> str:
    first, last = (each.strftime("%Y-%m-%d %H:%M") for each in (since, until))
    return f"at {first} UTC" if first == last else f"from {first} to {last} UTC"


def _guess_phrase(word: str) -> str:
    action, _, end = word.rpartition("_")
    if action and end == "requested":
        return f"is asked for “{_spaced(action)}”"
    if action and end == "failed":
        return f"has failed at “{_spaced(action)}”"
    if word.endswith("ed") and word.isalpha():
        return f"was {word}"
    return f"reports “{_spaced(word)}”"


def _noun(word: str) -> str:
    return _NOUNS.get(word) or _spaced(word)


def _spaced(word: str) -> str:
    return word.replace("_", " ").replace(".", " ")
