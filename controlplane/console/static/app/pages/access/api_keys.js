/** API keys: tokens of programs, each with no more rights than it needs. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden, me } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Ago, Card, Empty } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";

/** @import { ApiKeyView } from "../../api" */

const DAY_S = 86_400;

export function ApiKeys() {
  const answer = useRead("/api-keys", [], { query: { limit: 200 } });
  const not = forbidden("me:write");
  return h(
    Card,
    {
      title: "API keys",
      actions: h(
        Button,
        { icon: "plus", not, onClick: () => create(answer.reload) },
        "Add API key",
      ),
    },
    listing({
      answer,
      label: "API keys",
      head: ["Name", "Owner", "Tenant", "Permissions", "Expires", "Last used", ""],
      empty: h(
        Empty,
        null,
        "No API keys. Create one per script, so that each can be revoked separately.",
      ),
      row: (key) => [
        key.name,
        key.owner_name || "novacron init",
        key.tenant_name ?? "all",
        [
          key.scopes ? key.scopes.join(", ") : "same as account",
          key.plan_only && h("div", { class: "quiet" }, "plan-only: reads and dry runs"),
        ],
        endOf(key),
        key.used_at ? h(Ago, { at: key.used_at }) : "never",
        h(Button, { look: "danger", not, onClick: () => remove(key, answer.reload) }, "Delete"),
      ],
    }),
  );
}

/** Return when a key ends, and when it stops before that. @param {ApiKeyView} key */
function endOf({ expires_at: end, stops_at: stop }) {
  const ends = end ? fullTime(end) : "never";
  if (!stop || (end && Date.parse(end) <= Math.max(Date.parse(stop), Date.now()))) return ends;
  return [
    ends,
    Date.parse(stop) > Date.now()
      ? h("div", { class: "quiet" }, `suspended on ${fullTime(stop)} without a new SSO login`)
      : h("div", { class: "warn" }, "suspended until the owner's next SSO login"),
  ];
}

/** @param {() => unknown} reload */
function create(reload) {
  const accounts = () => {
    const options = table("service-account")
      .all()
      .map((each) => ({ value: each.name, label: `service account ${each.name}` }));
    // A token of novacron init has no account that a key could act as.
    const isUser = me.peek()?.kind !== "token";
    const first = isUser ? "yourself" : options.length ? "choose…" : "add a service account first";
    return [{ value: "", label: first }, ...options];
  };
  const scopes = (me.peek()?.permissions ?? []).map((each) => ({ value: each, label: each }));
  openForm({
    title: "Add API key",
    verb: "Add",
    values: { days: 90 },
    fields: [
      { name: "name", label: "Name", hint: "What the key is used for.", required: true },
      {
        name: "account",
        label: "Account",
        type: "choice",
        options: accounts,
        pointer: "/service_account",
      },
      {
        name: "scopes",
        label: "Permissions",
        type: "chips",
        options: scopes,
        hint: "Leave empty for all of the account's permissions.",
      },
      { name: "plan_only", label: "Plan-only: allow only reads and dry runs", type: "check" },
      {
        name: "days",
        label: "Lifetime in days",
        type: "number",
        pointer: "/lifetime_s",
        hint: "Leave empty for no expiry.",
      },
    ],
    send: ({ name, account, scopes: chosen, days, plan_only: planOnly }, key) =>
      send(
        "POST",
        "/api-keys",
        {
          name,
          service_account: account || null,
          scopes: chosen?.length ? chosen : null,
          lifetime_s: days ? Number(days) * DAY_S : null,
          // A replica of the previous release refuses the field.
          ...(planOnly ? { plan_only: true } : {}),
        },
        { key },
      ),
    after: ({ name, token }) => {
      reload();
      showSecret(`API key ${name}`, token);
    },
  });
}

/** @param {ApiKeyView} key @param {() => unknown} reload */
function remove(key, reload) {
  ask({
    title: `Delete the API key ${key.name}?`,
    text: "Clients that use this key lose access immediately.",
    verb: "Delete",
    run: async () => {
      await send("DELETE", `/api-keys/${segment(key.id)}`);
      reload();
    },
  });
}
