/** A target's copy in an S3 bucket: shows its state, sets it up, and stops it. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { bytes, quoted } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { numberOf, openForm } from "../../parts/form.js";
import { ask, Dialog, openDialog } from "../../parts/overlay.js";
import { Ago, Band, Facts, Words } from "../../parts/page.js";

/** @import { BackupTargetView, Protection } from "../../api" */
/** @import { Values } from "../../parts/form.js" */

/** @param {BackupTargetView} target */
export function openCopy(target) {
  if (target.copy) openDialog((close) => h(CopyDialog, { opened: target, close }));
  else setUp(target);
}

/** @param {{opened: BackupTargetView, close: () => void}} props */
function CopyDialog({ opened, close }) {
  const targets = table("backup-target").all();
  const target = targets.find(({ id }) => id === opened.id) ?? opened;
  const { copy } = target;
  const not = forbidden("backup-targets:write");
  /** @param {(target: BackupTargetView) => void} open */
  const instead = (open) => () => {
    close();
    open(target);
  };
  return h(
    Dialog,
    {
      title: `Off-site copy of ${target.name}`,
      onClose: close,
      actions: [
        h(Button, { not, onClick: instead(stop) }, "Stop copying…"),
        h(Button, { not, onClick: instead(setUp) }, "Change…"),
        h(Button, { look: "primary", onClick: close }, "Close"),
      ],
    },
    copy
      ? [
          copy.problems.map((text) => h(Band, { look: "bad" }, h(Words, { text }))),
          copy.findings.map(({ at, detail }) =>
            h(Band, { look: "warn" }, h(Ago, { at }), `: ${detail}`),
          ),
          h(Facts, {
            facts: [
              ["Bucket", h("code", null, copy.place.url)],
              ["Endpoint", copy.place.endpoint],
              ["Upload limit", copy.mib_per_s > 0 && `${copy.mib_per_s} MiB/s`],
              ["Newest manifest", copy.manifest_at ? h(Ago, { at: copy.manifest_at }) : "none yet"],
              ["Pending", size(copy.pending_bytes)],
              ["Stored with old versions", size(copy.stored_bytes)],
              ["Compared", copy.compared_at ? h(Ago, { at: copy.compared_at }) : "not yet"],
              ["Protection", h(Checks, { checks: copy.protection })],
            ],
          }),
        ]
      : h("p", null, "The copying was stopped."),
  );
}

/** @param {number | null} value */
function size(value) {
  return value === null ? "unknown" : bytes(value);
}

/** @type {Record<string, import("../../parts/badge.js").Look>} */
const LOOKS = { passed: "good", failed: "bad" };

/** @param {{checks: Protection[]}} props */
function Checks({ checks }) {
  return checks.map(({ check, verdict, detail }) =>
    h("div", null, h(Badge, { look: LOOKS[verdict] ?? "warn" }, verdict), ` ${detail || check}`),
  );
}

/** @type {import("../../parts/form.js").FormField[]} */
const FIELDS = [
  { name: "url", label: "Bucket", hint: "s3://BUCKET/PREFIX", required: true },
  { name: "endpoint", label: "Endpoint", hint: "https://HOST, or empty for AWS" },
  { name: "region", label: "Region" },
  { name: "access_key_id", label: "Access key ID", required: true },
  { name: "secret_access_key", label: "Secret access key", type: "password", required: true },
  { name: "mib_per_s", label: "Upload limit in MiB/s", type: "number" },
  { name: "take_over", label: "Take over from", hint: "The lost vault that wrote this copy" },
  { name: "allow_unprotected", label: "Accept a bucket that fails a check", type: "check" },
];

/** @param {BackupTargetView} target */
function setUp({ id, name, copy }) {
  /** @param {Values} values @param {import("../../core/api.js").WriteOptions} options */
  const request = (values, options) => {
    const { url, access_key_id, secret_access_key } = values;
    const mib_per_s = numberOf(values.mib_per_s);
    const order = { ...values, url, access_key_id, secret_access_key, mib_per_s };
    return send("POST", `/backup-targets/${segment(id)}/actions/copy`, order, options);
  };
  openForm({
    title: `Copy ${name} to a bucket`,
    verb: "Check bucket",
    text: "The vault uploads what has changed after each backup. Only the vault stores the key.",
    fields: FIELDS,
    values: {
      ...copy?.place,
      mib_per_s: copy?.mib_per_s || undefined,
      allow_unprotected: copy?.allow_unprotected,
    },
    command: (values) => `novacron backup target copy ${name} ${optionsOf(values)}`,
    confirm: async (values) => {
      const plan = await request(values, { query: { dry_run: true } });
      if (!("protection" in plan)) return null;
      const upload = `${bytes(plan.pending_bytes)} will be uploaded to ${values.url}.`;
      return {
        title: `Start copying ${name}?`,
        text: [h("p", null, upload), h(Checks, { checks: plan.protection })],
        verb: "Start copying",
      };
    },
    send: (values, key) => request(values, { key }),
  });
}

/** @param {Values} values */
function optionsOf(values) {
  const options = ["endpoint", "region", "mib_per_s", "take_over"]
    .filter((name) => values[name])
    .map((name) => `--${name.replaceAll("_", "-")} ${quoted(`${values[name]}`)}`);
  if (values.allow_unprotected) options.push("--allow-unprotected");
  return [quoted(values.url || "s3://BUCKET/PREFIX"), "--key-file FILE", ...options].join(" ");
}

/** @param {BackupTargetView} target */
function stop({ id, name }) {
  const key = newKey();
  ask({
    title: `Stop copying ${name}?`,
    text: "New backups no longer leave the site. Nothing is deleted from the bucket.",
    verb: "Stop copying",
    run: () => send("POST", `/backup-targets/${segment(id)}/actions/stop-copy`, undefined, { key }),
  });
}
