/** Creates, tests and deletes webhooks, changes their secrets, and has events sent again. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { minute, quoted } from "../../core/format.js";
import { go } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { ask, openMenu } from "../../parts/overlay.js";
import { withPages } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";
import { changed, replaySince, test } from "./delivery.js";
import { FILTER_FIELDS, FORMS, repeated, wordsOf } from "./words.js";

/** @import { ReplayInput, WebhookView } from "../../api" */

/** Return why the caller may not change a webhook, or "". @param {WebhookView} webhook */
export function unchangeable({ tenant }) {
  return forbidden("webhooks:write") || (tenant ? "" : forbidden("cluster:write"));
}

/** @param {{webhook: WebhookView}} props */
export function Actions({ webhook }) {
  const { id, name } = webhook;
  const not = unchangeable(webhook);
  const unsigned = webhook.form === "standard" ? "" : "chat webhooks have no signing secret";
  /** @type {import("../../parts/overlay.js").Item[]} */
  const items = [
    {
      label: "Resend since…",
      not,
      run: () => replaySince(name, (since, key) => replay(webhook, { since }, key)),
    },
    { label: "Rotate secret…", not: not || unsigned, run: () => rotate(webhook) },
    { label: "Delete…", icon: "cross", danger: true, not, run: () => remove(webhook) },
  ];
  const success = "The receiver accepted the test message. Pending messages are now being sent.";
  const sendTest = () => test(name, `/webhooks/${segment(id)}`, success);
  return h(
    "span",
    { class: "buttons" },
    h(Button, { not, label: `Test ${name}`, onClick: sendTest }, "Test"),
    h(Button, {
      look: "quiet",
      icon: "more",
      opens: true,
      label: `Actions for ${name}`,
      onClick: (event) => openMenu(event, items, name),
    }),
  );
}

export function create() {
  openForm({
    title: "Add webhook",
    verb: "Add",
    values: { form: "standard" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      {
        name: "url",
        label: "URL",
        hint: "the host must be allowed by a cluster administrator",
        required: true,
      },
      {
        name: "form",
        label: "Receiver",
        type: "choice",
        options: Object.entries(FORMS).map(([value, label]) => ({ value, label })),
      },
      ...FILTER_FIELDS,
      {
        name: "cluster",
        label: "Cluster-wide events",
        hint: "include events from nodes and all tenants",
        type: "check",
        when: () => may("cluster:write"),
      },
    ],
    command: ({ name, url, form, kinds, objects, cluster }) =>
      [
        `novacron webhook create ${quoted(name || "NAME")} ${quoted(url || "URL")}`,
        ...repeated("--kind", kinds),
        ...repeated("--object", objects),
        ...(form === "standard" ? [] : [`--form ${form}`]),
        ...(cluster ? ["--cluster"] : []),
      ].join(" "),
    send: ({ name, url, form, kinds, objects, cluster = false }, key) => {
      const filters = { kinds: wordsOf(kinds), objects: wordsOf(objects) };
      const order = { name: name.trim(), url: url.trim(), form, cluster, ...filters };
      return send("POST", "/webhooks", order, { key });
    },
    after: tellSecret,
  });
}

/** @param {WebhookView} webhook as a creation or a rotation has answered */
function tellSecret(webhook) {
  const { name, form, secret, earlier_secret_until: until } = webhook;
  changed();
  if (form !== "standard") return;
  if (!secret) {
    rotate(webhook, "The response with the new secret was lost. Generate another secret.");
    return;
  }
  const use = "The receiver uses this secret to verify message signatures. See docs/webhooks.md.";
  const earlier = until
    ? ` Messages are also signed with the previous secret until ${minute(until)}.`
    : "";
  showSecret(`Secret of ${name}`, secret, h("p", null, withPages(use + earlier)));
}

/** @param {WebhookView} webhook @param {string} [text] */
function rotate(
  webhook,
  text = "Messages can be signed with two secrets while you update the receiver.",
) {
  const { id, name, earlier_secret_until: until } = webhook;
  const options = [
    { value: "present", label: "the current secret, for a day" },
    ...(until ? [{ value: "earlier", label: `the previous secret, until ${minute(until)}` }] : []),
    { value: "none", label: "none: the receiver needs the new secret immediately" },
  ];
  openForm({
    title: `New secret for ${name}`,
    verb: "Generate secret",
    text,
    // Of two secrets, only a person knows which one the receiver has.
    values: { keep: until ? "" : "present" },
    fields: [
      {
        name: "keep",
        label: "Also sign with",
        hint: until ? "two secrets are active: keep the one that the receiver has" : undefined,
        type: "choice",
        options: until ? [{ value: "", label: "choose…" }, ...options] : options,
        required: true,
      },
    ],
    send: ({ keep }, key) =>
      send("POST", `/webhooks/${segment(id)}/actions/rotate-secret`, { keep }, { key }),
    after: tellSecret,
  });
}

/** @param {WebhookView} webhook @param {ReplayInput} what @param {string} [key] */
export async function replay(webhook, what, key) {
  await send("POST", `/webhooks/${segment(webhook.id)}/actions/replay`, what, { key });
  changed();
}

/** @param {WebhookView} webhook */
function remove(webhook) {
  const key = newKey();
  ask({
    title: `Delete the webhook ${webhook.name}?`,
    text: "Delivery stops, including pending events. The secret and the dead letters are deleted.",
    verb: "Delete",
    run: async () => {
      await send("DELETE", `/webhooks/${segment(webhook.id)}`, undefined, { key });
      go("/webhooks");
      changed();
    },
  });
}
