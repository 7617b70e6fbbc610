/** The key of a tenant's disks: its state, what is still in clear, and its destruction. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { counted, fullTime, sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPath } from "../../core/router.js";
import { forbidden, me, seesCell } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { ask, closeAll, Dialog, openDialog } from "../../parts/overlay.js";
import { Band, Empty, Facts, Loading, ProblemBand, Words } from "../../parts/page.js";
import { Table } from "../../parts/table.js";

/** @import { DestructionPlan, KeyServerView, TenantKeyView, TenantView } from "../../api" */
/** @typedef {import("../../parts/form.js").Values} Values */

/** By the kind of data in clear: its noun, and what helps. @type {Record<string, string[]>} */
const CLEAR = {
  vm: ["VM", "Encrypt it on its tab Disks"],
  standby: ["Standby copy", "Replaced once its VM is encrypted"],
  volume: ["Volume", "Attach it to a VM, and encrypt that VM"],
  "deleted-vm": ["Deleted VM", "Purge it"],
  "deleted-volume": ["Deleted volume", "Purge it"],
};

/** @param {TenantView} tenant */
export function showEncryption(tenant) {
  openDialog((close) => h(Encryption, { opened: tenant, close }));
}

/** @param {{opened: TenantView, close: () => void}} props */
function Encryption({ opened, close }) {
  const tenant = table("tenant").find(opened.id) ?? opened;
  const path = tenant.has_key ? /** @type {const} */ (`/tenants/${segment(tenant.id)}/key`) : null;
  const { data: key, problem, reload } = useRead(path, [tenant], { tenant: tenant.id });
  const isOwn = seesCell.value || me.value?.tenant === tenant.id;
  const not = isOwn ? forbidden("disk-keys:write") : `switch to the tenant ${tenant.name} first`;
  return h(
    Dialog,
    {
      title: `Encryption of ${tenant.name}`,
      wide: true,
      onClose: close,
      actions: key && h(Actions, { view: key, not, reload }),
    },
    h(ProblemBand, { problem, retry: reload }),
    key && h(KeyState, { view: key }),
    path && !key && !problem && h(Loading, { rows: 4 }),
    !path &&
      h(
        Empty,
        {
          action: h(Button, { look: "primary", not, onClick: () => create(tenant) }, "Create key"),
        },
        "This tenant has no key. With one, all its new disks and volumes are encrypted.",
      ),
  );
}

/** @param {{view: TenantKeyView, not: string, reload: () => void}} props */
function Actions({ view, not, reload }) {
  const restore = () =>
    attempt("Cancel the destruction", () =>
      send("POST", `/tenants/${segment(view.tenant)}/key/actions/restore`).then(reload),
    );
  const onDestroy = () => attempt("Destroy the key", () => destroy(view, reload));
  return [
    h(Button, { not, onClick: () => changeServer(view, reload) }, "Key server"),
    view.destroy_at && h(Button, { not, onClick: restore }, "Cancel destruction"),
    (!view.destroy_at || view.awaits_confirmation) &&
      h(Button, { look: "danger", not, onClick: onDestroy }, "Destroy key"),
  ];
}

/** @param {{view: TenantKeyView}} props */
function KeyState({ view }) {
  const { kms, destroy_at: at } = view;
  const missing = "not yet: encrypted disks would be lost with the control plane";
  return [
    at &&
      h(
        Band,
        { look: "warn" },
        view.awaits_confirmation
          ? "The control plane was restored: confirm the key's destruction again, or cancel it."
          : `The key will be destroyed on ${fullTime(at)}.`,
        " The tenant can create no disks.",
        h(StaysReadable, { notes: view.stays_readable }),
      ),
    kms && kms.state !== "ok" && h(ServerFault, { kms, running: view.running_vms }),
    h(Facts, {
      facts: [
        ["Key", h("span", { class: "mono" }, view.id)],
        [
          "Key server",
          kms ? `${kms.url} (${kms.state})` : "none: the control plane stores the key",
        ],
        ["Backed up", view.backed_up ? "yes" : h("span", { class: "warn" }, missing)],
        [
          "Encrypted",
          `${counted(view.encrypted_vms, "VM")}, ${counted(view.encrypted_volumes, "volume")}`,
        ],
        ["Still in clear", view.in_clear_total || "nothing"],
      ],
    }),
    view.other_cells.length > 0 &&
      h("p", null, `Its other cells each need a key of their own: ${view.other_cells.join(", ")}.`),
    view.in_clear.length > 0 && h(InClear, { view }),
  ];
}

/** @param {{kms: KeyServerView, running: string[]}} props */
function ServerFault({ kms, running }) {
  const starts = kms.holds_starts ? "cannot start" : "can start for at most 10 more minutes";
  return h(
    Band,
    { look: kms.holds_starts ? "bad" : "warn" },
    h("strong", null, `Encrypted VMs ${starts}: `),
    kms.reason,
    kms.state === "refused" &&
      running.length > 0 &&
      h("div", null, `Still running: ${running.join(", ")}. Stop them to complete a revocation.`),
  );
}

/** @param {{view: TenantKeyView}} props */
function InClear({ view: { tenant, in_clear: shown, in_clear_total: total } }) {
  const rows = shown.map(({ kind, name, disks }) => {
    const [noun = kind, remedy = ""] = CLEAR[kind] ?? [];
    const link =
      kind === "vm"
        ? h("a", { href: vmPath({ name, tenant }, "disks"), onClick: closeAll }, name)
        : name;
    const cells = [link, noun, disks.join(", "), remedy];
    return h(
      "tr",
      null,
      cells.map((cell) => h("td", null, cell)),
    );
  });
  return [
    h(Table, { titles: ["Name", "Type", "Disks", "Remedy"], label: "Still in clear" }, rows),
    total > shown.length && h("p", { class: "quiet" }, `Showing the first ${shown.length}.`),
  ];
}

/** @param {{notes: string[]}} props */
function StaysReadable({ notes }) {
  if (!notes.length) return null;
  return [
    h("p", null, "This stays readable:"),
    h(
      "ul",
      null,
      notes.map((note) => h("li", null, sentence(note))),
    ),
  ];
}

/** @param {string} urlHint @param {string} tokenHint @returns {import("../../parts/form.js").FormField[]} */
function serverFields(urlHint, tokenHint) {
  const when = (/** @type {Values} */ { kms }) => !!kms?.trim();
  return [
    { name: "kms", label: "Transit key in Vault or OpenBao", hint: urlHint },
    { name: "token", label: "Token", type: "password", hint: tokenHint, when },
    { name: "kms_ca", label: "CA of a private server (PEM)", type: "lines", when },
  ];
}

/** @param {Values} values */
function serverOf({ kms = "", token, kms_ca }) {
  return kms.trim() ? { kms: kms.trim(), token: token || undefined, kms_ca } : {};
}

/** @param {TenantView} tenant */
function create(tenant) {
  openForm({
    title: `Create the key of ${tenant.name}`,
    verb: "Create",
    text: "New disks and volumes are then encrypted; existing ones are not. A key is never replaced.",
    fields: [
      ...serverFields(
        "Such as https://HOST/v1/transit/keys/NAME. Leave empty to store the key in the control plane.",
        "It must be allowed to encrypt and decrypt with the transit key.",
      ),
      {
        name: "without_backup",
        label: "Allow disks before the key is backed up",
        type: "check",
        hint: "They are lost with the control plane. Otherwise new disks wait for its next backup.",
      },
    ],
    send: (values, key) => {
      const body = { ...serverOf(values), without_backup: !!values.without_backup };
      return send("POST", `/tenants/${segment(tenant.id)}/key`, body, { key });
    },
    after: () => void table("tenant").refresh(),
  });
}

/** @param {TenantKeyView} view @param {() => void} reload */
function changeServer({ tenant, tenant_name: name, kms }, reload) {
  openForm({
    title: `Key server of ${name}`,
    verb: "Save",
    text: "The key is wrapped again with the transit key's latest version. No disk is touched.",
    values: { kms: kms?.url, kms_ca: kms?.ca },
    fields: serverFields(
      "Such as https://HOST/v1/transit/keys/NAME.",
      kms ? "Leave empty to keep the token. Another URL needs its own." : "",
    ).map((field) => ({ ...field, required: field.name === "kms" })),
    send: (values, key) =>
      send("PATCH", `/tenants/${segment(tenant)}/key`, serverOf(values), { key }),
    after: reload,
  });
}

/** @param {TenantKeyView} view @param {() => void} reload */
async function destroy({ tenant, tenant_name: name }, reload) {
  const path = /** @type {const} */ (`/tenants/${segment(tenant)}/key/actions/destroy`);
  const plan = /** @type {DestructionPlan} */ (
    await send("POST", path, {}, { query: { dry_run: true } })
  );
  const readable = h(StaysReadable, { notes: plan.stays_readable });
  if (plan.blockers.length) {
    const blockers = plan.blockers.map((text) => h(Band, { look: "bad" }, h(Words, { text })));
    const title = `The key of ${name} cannot be destroyed`;
    openDialog((close) => h(Dialog, { title, onClose: close }, blockers, readable));
    return;
  }
  const effect =
    `From ${fullTime(plan.destroy_at)}, nobody can read what was encrypted with it. Until then ` +
    "you can cancel the destruction, and the tenant can create no disks.";
  ask({
    title: `Destroy the key of ${name}?`,
    text: [h("p", null, effect), readable],
    typed: name,
    verb: "Destroy",
    run: () => send("POST", path, { confirm: name }).then(reload),
  });
}
