/** Writes what operations and audit records do, and links their objects. */

import { h } from "../../../vendor/ui.js";
import { tableOf, tables } from "../../core/store.js";
import { pathOf } from "../../parts/events.js";

/** What an operation does, where its kind does not say it. @type {Record<string, string>} */
const VERBS = {
  "vm.migrate": "Move",
  "vm.clone": "Make the clone",
  "vm.shutdown": "Shut down",
  "vm.reboot": "Restart",
  "vm.snapshot": "Take a snapshot of",
  "vm.delete_snapshot": "Delete a snapshot of",
  "vm.revert": "Take back to a snapshot:",
  "vm.remove_disk": "Remove a disk of",
  "vm.grow_disk": "Grow a disk of",
  "vm.move_disk": "Move a disk of",
  "vm.attach_volume": "Attach a volume to",
  "vm.detach_volume": "Detach a volume from",
  "vm.add_nic": "Add a NIC to",
  "vm.remove_nic": "Remove a NIC from",
  "vm.backup": "Back up",
  "vm.delete_backups": "Delete backups of",
  "vm.standby_start": "Start from a copy:",
  "vm.insert_cd": "Insert a CD into",
  "vm.eject_cd": "Eject a CD from",
  "vm.import": "Bring over",
  "vm.apply_recommendation": "Apply a recommendation to",
  "vm.dismiss_recommendation": "Dismiss a recommendation for",
  "volume.dismiss_recommendation": "Dismiss a recommendation for",
  "vm.undismiss_recommendation": "Show a recommendation again for",
  "volume.undismiss_recommendation": "Show a recommendation again for",
  "import.copy": "Make a copy for",
  "import.back": "Go back to the old guest of",
  "import.confirm_off": "Confirm that the old guest is off:",
  "import.delete": "End",
  "backup.verify": "Check the backup",
  "cluster.selftest": "Run a self-test of",
  "vault.joined": "Let in",
  "node.cordoned": "Cordon",
  "node.uncordoned": "Uncordon",
  "node.admitted": "Let in",
  "node.removed": "Remove",
  "node.revoked": "Shut out",
  "node.fence": "Switch off",
  "node.power_test": "Test the power devices of",
  "node.remove_lost": "Remove the lost",
  "identity_provider.grant_role": "Give a role to a group of",
  "identity_provider.revoke_role": "Take a role from a group of",
  "identity_provider.unlock": "Unlock a person of",
  "service_account.trust": "Add a trust to",
  "service_account.untrust": "End a trust of",
  "user.add_login": "Add a login to",
  "user.lose_groups": "Take the groups from",
  "user.log_out_at_provider": "Log out at the provider:",
  "webhook.replay": "Send events again to",
  "webhook.rotate_secret": "Give a new secret to",
  "event_sink.replay": "Send history again to",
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
    word: PLAIN.has(kind) ? "" : `${kind.replace("-", " ")} `,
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
