/** Backup targets: the places where vaults keep backups. */

import { h, useEffect } from "../../../vendor/ui.js";
import { loaded, newKey, segment, send } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { choices, openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Ago, Band, Card, DialogCommand, Empty } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";
import { answerOf } from "./answer.js";

/** @import { BackupTargetView } from "../../api" */

export function Targets() {
  // A target's problem follows that of its vault, whose change brings no new row of the target.
  const vaults = table("vault").all();
  const unusable = vaults.map((vault) => !!vault.problem).join();
  useEffect(() => void table("backup-target").refresh(), [unusable]);
  const not =
    forbidden("backup-targets:write") ||
    (vaults.length ? "" : "a target needs a vault: add one first");
  return h(
    Card,
    {
      title: "Targets",
      actions: h(
        "span",
        { class: "buttons" },
        h(Button, { not, onClick: adopt }, "Adopt existing target"),
        h(Button, { look: "primary", icon: "plus", not, onClick: make }, "Add target"),
      ),
    },
    listing({
      answer: answerOf(table("backup-target")),
      label: "Backup targets",
      head: ["Target", "Location", "Free", "State", "Off-site", ""],
      empty: h(
        Empty,
        null,
        "A target stores backups, in a directory on a vault or on an SSH host.",
      ),
      row: (target) => [
        target.name,
        [h("code", null, target.url), ` on vault ${target.vault_name}`],
        target.free_bytes === null ? "" : bytes(target.free_bytes),
        target.problem
          ? h(Badge, { look: "bad", icon: "cross", title: target.problem }, target.problem)
          : h(Badge, { look: "good", icon: "check" }, "Ready"),
        copyState(target),
        h(
          "span",
          { class: "buttons" },
          h(
            Button,
            {
              not: target.copy ? "" : forbidden("backup-targets:write"),
              label: `Off-site copy of ${target.name}`,
              onClick: async () => (await loaded(() => import("./off_site.js"))).openCopy(target),
            },
            "Off-site copy…",
          ),
          h(
            Button,
            {
              not: forbidden("backup-targets:write"),
              label: `Remove ${target.name}`,
              onClick: () => forget(target),
            },
            "Remove…",
          ),
        ),
      ],
    }),
  );
}

/** @param {BackupTargetView} target */
function copyState({ copy }) {
  if (!copy) return h("span", { class: "quiet" }, "no copy");
  const [problem] = copy.problems;
  if (problem) return h(Badge, { look: "bad", icon: "cross", title: problem }, "Problem");
  const warning = copy.findings.length
    ? "Repaired"
    : copy.protection.some(({ verdict }) => verdict === "failed") && "Unprotected";
  return [
    warning && [h(Badge, { look: "warn", icon: "alert" }, warning), " "],
    copy.manifest_at ? h(Ago, { at: copy.manifest_at }) : "first upload",
    copy.pending_bytes ? `, ${bytes(copy.pending_bytes)} pending` : "",
  ];
}

/** @type {import("../../parts/form.js").FormField[]} */
const PLACE = [
  { name: "name", label: "Name", required: true },
  { name: "vault", label: "Vault", type: "choice", options: () => choices("vault") },
  {
    name: "url",
    label: "Location",
    hint: "A directory on the vault, such as /backup, or ssh://USER@HOST/DIRECTORY",
    required: true,
  },
];

/** @param {import("../../parts/form.js").Values} values */
function placeOf({ name, vault, url }) {
  return { name, url, vault: vault || choices("vault")[0]?.value };
}

function make() {
  openForm({
    title: "Add target",
    verb: "Add",
    fields: PLACE,
    text: "The location must be empty.",
    send: (values, key) => send("POST", "/backup-targets", placeOf(values), { key }),
    after: ({ name, passphrase }) =>
      showSecret(
        `Passphrase of ${name}`,
        passphrase ?? "",
        passphrase
          ? h(
              "p",
              null,
              "Store this passphrase safely. If the vault is lost, the backups cannot be " +
                "decrypted without it.",
            )
          : h(
              Band,
              { look: "bad" },
              `The response with the passphrase was lost. Remove ${name} and add it again.`,
            ),
      ),
  });
}

function adopt() {
  openForm({
    title: "Adopt existing target",
    verb: "Adopt",
    text:
      "Recover existing backups after losing a vault or the whole cluster. If you enter the " +
      "name of a listed target, the selected vault takes it over.",
    fields: [
      ...PLACE,
      { name: "passphrase", label: "Passphrase", type: "password", required: true },
    ],
    note: () => [
      h("p", null, "To recover an off-site copy from its bucket, run:"),
      h(DialogCommand, {
        text: "novacron backup target adopt NAME s3://BUCKET/PREFIX --to DIR --key-file FILE",
      }),
    ],
    send: (values, key) => {
      const order = { ...placeOf(values), passphrase: values.passphrase };
      return send("POST", "/backup-targets/actions/adopt", order, { key });
    },
  });
}

/** @param {BackupTargetView} target */
function forget(target) {
  const key = newKey();
  ask({
    title: `Remove the target ${target.name}?`,
    text: "The backup data is not deleted. You need the passphrase to adopt the target again.",
    typed: target.name,
    verb: "Remove",
    run: () => send("DELETE", `/backup-targets/${segment(target.id)}`, undefined, { key }),
  });
}
