/** Alert routes: which alerts are sent to which email addresses, chats and webhooks. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { quoted } from "../../core/format.js";
import { labelTexts } from "../../core/search.js";
import { forbidden } from "../../core/session.js";
import { table, tables } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { labelsOf, openForm } from "../../parts/form.js";
import { listing, tableAnswer } from "../../parts/listing.js";
import { notifyFailure } from "../../parts/notices.js";
import { ask } from "../../parts/overlay.js";
import { Card, Empty, Words } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";
import { test } from "./delivery.js";
import { FORMS, repeated, wordsOf } from "./words.js";

/** @import { AlertRouteView } from "../../api" */

const RECEIVERS = { mail: "Email", ...FORMS };
const refresh = () => tables["alert-route"].refresh();

export function AlertRoutes() {
  return h(
    Card,
    { class: "long-words" },
    listing({
      answer: tableAnswer(table("alert-route")),
      label: "Alert routes",
      head: ["Route", "Alerts", "Sent to", "State", ""],
      empty: h(Empty, null, "Add a route to send alerts by email, to a chat or to a webhook."),
      row: cellsOf,
    }),
  );
}

/** @param {AlertRouteView} route */
function cellsOf({ id, name, match, mail, webhook, form, undelivered }) {
  const not = forbidden("alert-routes:write");
  const path = `/alert-routes/${segment(id)}`;
  const sendTest = () => test(name, path, "The test message was delivered.").then(refresh);
  const remove = () => {
    const key = newKey();
    ask({
      title: `Delete the alert route ${name}?`,
      text: "Its recipients will no longer be notified of alerts.",
      verb: "Delete",
      run: () => send("DELETE", path, undefined, { key }).then(refresh),
    });
  };
  return [
    h("strong", null, name),
    labelTexts(match).join(", ") || "all",
    [webhook ?? mail.join(", "), h("div", { class: "quiet" }, webhook ? FORMS[form] : "Email")],
    undelivered
      ? [
          h(Badge, { look: "bad", icon: "cross" }, "Failing"),
          h("div", null, h(Words, { text: undelivered })),
        ]
      : [
          h(Badge, { look: "idle", icon: "dot" }, "No failure recorded"),
          h("div", { class: "quiet" }, "Use Test to check delivery."),
        ],
    h(
      "span",
      { class: "buttons" },
      h(Button, { not, label: `Test ${name}`, onClick: sendTest }, "Test"),
      h(Button, { not, look: "danger", label: `Delete ${name}`, onClick: remove }, "Delete"),
    ),
  ];
}

/** @type {import("../../parts/form.js").FormField[]} */
const FIELDS = [
  { name: "name", label: "Name", required: true, codes: ["name_taken"] },
  {
    name: "form",
    label: "Receiver",
    type: "choice",
    options: Object.entries(RECEIVERS).map(([value, label]) => ({ value, label })),
  },
  {
    name: "mail",
    label: "Email addresses",
    hint: "separated by commas or spaces",
    required: true,
    when: ({ form }) => form === "mail",
  },
  {
    name: "webhook",
    label: "URL",
    hint: "the host must be listed in [alerts] hosts",
    required: true,
    when: ({ form }) => form !== "mail",
  },
  {
    name: "secret",
    label: "Signing secret",
    type: "password",
    hint: "whsec_…; default: a generated secret",
    when: ({ form }) => form === "standard",
  },
  {
    name: "match",
    label: "Only alerts with these labels",
    hint: "such as severity=critical node=n1; default: all alerts",
  },
];

export function addRoute() {
  openForm({
    title: "Add alert route",
    verb: "Add",
    values: { form: "mail" },
    fields: FIELDS,
    note: ({ form }) =>
      form === "mail" &&
      h(
        "p",
        null,
        "To send email, the cluster needs a ",
        h("a", { href: "/docs/alerts#email-notifications", target: "_blank" }, "mail server"),
        ".",
      ),
    command: ({ name, form, mail, webhook, secret, match }) =>
      [
        `novacron alert route create ${quoted(name || "NAME")}`,
        ...(form === "mail"
          ? repeated("--mail", mail)
          : [`--webhook ${quoted(webhook || "URL")} --form ${form}`]),
        ...(form === "standard" && secret ? ["--secret-file -"] : []),
        ...repeated("--label", match),
      ].join(" "),
    async send({ name, form, mail, webhook, secret, match }, key) {
      const isSigned = form === "standard";
      const receiver =
        form === "mail"
          ? { mail: wordsOf(mail) }
          : { webhook: webhook.trim(), form, secret: (isSigned && secret) || undefined };
      const order = { name: name.trim(), match: labelsOf(match), ...receiver };
      const route = await send("POST", "/alert-routes", order, { key });
      return { route, hasNewSecret: isSigned && !secret };
    },
    after({ route, hasNewSecret }) {
      void refresh();
      if (hasNewSecret) tellSecret(route);
    },
  });
}

/** @param {AlertRouteView} route */
function tellSecret({ name, secret }) {
  const title = `Secret of ${name}`;
  const message = "the response with the secret was lost. Delete the route and add it again.";
  if (secret) showSecret(title, secret, h("p", null, "The receiver verifies signatures with it."));
  else notifyFailure(title, { message });
}
