/** Writes what operations and audit records do, and links their objects. */

import { h } from "../../../vendor/ui.js";
import { tableOf, tables } from "../../core/store.js";
import { nounOf, pathOf } from "../../parts/events.js";

/** What an operation does, where its kind does not say it. @type {Record<string, string>} */
const VERBS = {
  "vm.migrate": "Migrate",
  "vm.clone": "Create clone",
  "vm.shutdown": "Shut down",
  "vm.soft_shutdown": "Scheduled shutdown",
  "vm.reboot": "Reboot",
  "vm.snapshot": "Take a snapshot of",
  "vm.delete_snapshot": "Delete a snapshot of",
  "vm.revert": "Revert",
  "vm.revert_restart": "Revert and restart",
  "vm.remove_disk": "Remove a disk of",
  "vm.grow_disk": "Resize a disk of",
  "vm.limit_disk": "Limit a disk of",
  "vm.move_disk": "Move a disk of",
  "tenant.create_key": "Create the key of",
  "tenant.set_key": "Change the key server of",
  "tenant.destroy_key": "Schedule the destruction of the key of",
  "tenant.restore_key": "Cancel the destruction of the key of",
  "tenant.erase_key": "Destroy the key of",
  "vm.attach_volume": "Attach a volume to",
  "vm.detach_volume": "Detach a volume from",
  "vm.add_nic": "Add a NIC to",
  "vm.remove_nic": "Remove a NIC from",
  "vm.set_nic": "Change a NIC of",
  "vm.backup": "Back up",
  "vm.delete_backups": "Delete backups of",
  "vm.standby_start": "Fail over",
  "vm.insert_cd": "Insert a CD into",
  "vm.eject_cd": "Eject a CD from",
  "vm.import": "Import",
  "vm.clone_copy": "Clone a copy of",
  "recovery_plan.failover": "Fail over",
  "vm.peer_migrate": "Take over",
  "vm.cloud_migrate": "Move to a cloud:",
  "vm.cloud_return": "Return from a cloud:",
  "vm.confirm_off": "Confirm instance power-off for",
  "backup.cloud_restore": "Restore at a cloud:",
  "vm.read_cloud_init": "Read the cloud-init data of",
  "vm.depart": "Hand over",
  "peer.create_token": "Create a token for",
  "peer.use_token": "Use the token of",
  "vm.capture": "Create an image from",
  "vm.download": "Download the disks of",
  "image.capture": "Create",
  "vm.apply_recommendation": "Apply a recommendation to",
  "vm.dismiss_recommendation": "Dismiss a recommendation for",
  "volume.dismiss_recommendation": "Dismiss a recommendation for",
  "vm.undismiss_recommendation": "Show a recommendation again for",
  "volume.undismiss_recommendation": "Show a recommendation again for",
  "import.copy": "Copy disks for",
  "import.back": "Roll back",
  "import.confirm_off": "Confirm source power-off for",
  "import.delete": "Delete",
  "backup.verify": "Verify",
  "backup.browse": "Browse the files of",
  "backup.list_files": "List files of",
  "backup.download_files": "Download files of",
  "backup_target.recover": "Recover",
  "cluster.selftest": "Run a self-test of",
  "vault.joined": "Add",
  "node.cordoned": "Cordon",
  "node.uncordoned": "Uncordon",
  "node.admitted": "Add",
  "node.removed": "Remove",
  "node.revoked": "Revoke",
  "node.fence": "Fence",
  "node.pool_fence": "Fence",
  "node.power_test": "Test the power devices of",
  "node.watchdog_test": "Test the watchdog of",
  "node.watchdog_enabled": "Enable the watchdog of",
  "node.watchdog_disabled": "Disable the watchdog of",
  "node.watchdog_paused": "Pause the watchdog of",
  "node.watchdog_resumed": "Resume the watchdog of",
  "node.remove_lost": "Remove lost node",
  "identity_provider.grant_role": "Assign a role to a group of",
  "identity_provider.revoke_role": "Revoke a role from a group of",
  "identity_provider.unlock": "Unlock a user of",
  "service_account.trust": "Add a trust to",
  "service_account.untrust": "Revoke a trust of",
  "user.add_login": "Add a login to",
  "user.lose_groups": "Remove the groups of",
  "user.log_out_at_provider": "Log out at the provider:",
  "webhook.replay": "Replay events to",
  "webhook.rotate_secret": "Rotate the secret of",
  "event_sink.replay": "Replay history to",
  "vm_group.rollback": "Roll back",
  "session.open": "Log in:",
  "session.end": "Log out:",
};

/** Kinds whose names say what they are. */
const PLAIN = new Set(["vm", "node", "cluster", ""]);

/** Return what an operation does, such as "Move". @param {string} kind */
export function verbOf(kind) {
  const words = (kind.split(".")[1] ?? kind).replaceAll("_", " ");
  return VERBS[kind] ?? words.charAt(0).toUpperCase() + words.slice(1);
}

/**
 * Return the present name of a node, or its id.
 * @param {string | null | undefined} id
 */
export function nodeName(id) {
  return id ? (tables.node.rows.get(id)?.value.name ?? id) : "";
}

/**
 * Return the word before an object's name, such as "image ", and the name that it had.
 * @param {string} kind
 * @param {string} id
 * @param {string} name
 */
export function wordsFor(kind, id, name) {
  return {
    word: PLAIN.has(kind) ? "" : `${nounOf(kind)} `,
    shown: name || (kind === "cluster" ? "the cluster" : id),
  };
}

/**
 * The name that an object had, with a link to it while it exists.
 * @param {{kind: string, id: string, name: string}} props
 */
export function Named({ kind, id, name }) {
  const now = tableOf(kind)?.rows.get(id)?.value.name ?? name;
  const path = pathOf(kind, id, now);
  const { word, shown } = wordsFor(kind, id, name);
  return [
    word,
    path ? h("a", { href: path, title: id }, shown) : h("strong", { title: id }, shown),
  ];
}
