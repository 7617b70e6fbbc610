/** Trusts: which tokens of an identity provider log in as a service account. */

import { h } from "../../../vendor/ui.js";
import { ApiProblem, segment, send } from "../../core/api.js";
import { forbidden, me } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing, tableAnswer } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Card, Empty } from "../../parts/page.js";
import { tenantOptions } from "./roles.js";

/** @import { ServiceAccountView, TrustView } from "../../api" */

export function Trusts() {
  const accounts = tableAnswer(table("service-account"));
  if (!accounts.data?.items.length) return null;
  const not = forbidden("service-accounts:write");
  const items = accounts.data.items.flatMap((account) =>
    // A replica of 0.5 sends none.
    (account.trusts ?? []).map((trust, index) => ({
      id: `${account.id} ${index}`,
      account,
      trust,
    })),
  );
  return h(
    Card,
    { title: "Trusts", actions: h(Button, { icon: "plus", not, onClick: add }, "Add trust") },
    listing({
      answer: { ...accounts, data: { items } },
      label: "Trusts",
      head: ["Account", "Provider", "Required claims", "Tenant", "Permissions", ""],
      empty: h(
        Empty,
        null,
        "A trust lets a GitHub, GitLab or Kubernetes job log in with its own token instead of " +
          "an API key.",
      ),
      row: ({ account, trust }) => [
        account.name,
        trust.provider_name,
        [
          claimLines(trust).map((line) => h("div", null, h("code", null, line))),
          trust.warning && h("small", { class: "warn" }, trust.warning),
        ],
        trust.tenant_name ?? "all",
        trust.scopes ? trust.scopes.join(", ") : "same as account",
        h(Button, { look: "danger", not, onClick: () => end(account, trust) }, "Revoke"),
      ],
    }),
  );
}

/** @param {TrustView} trust */
function claimLines(trust) {
  return Object.entries(trust.claims).map(([name, value]) => `${name}=${value}`);
}

function add() {
  const issuers = () => {
    const all = table("identity-provider").all();
    const names = all.filter(({ kind }) => kind !== "directory").map(({ name }) => name);
    return [
      { value: "", label: names.length ? "choose…" : "add an identity provider first" },
      ...names.map((name) => ({ value: name, label: name })),
    ];
  };
  const accounts = () => [
    { value: "", label: "choose…" },
    ...table("service-account")
      .all()
      .map(({ id, name }) => ({ value: id, label: name })),
  ];
  const tenants = () => [{ value: "", label: "same as account" }, ...tenantOptions()];
  const scopes = (me.peek()?.permissions ?? []).map((each) => ({ value: each, label: each }));
  openForm({
    title: "Add trust",
    verb: "Add",
    text: "A token that has all these claims logs in as the service account, for an hour.",
    fields: [
      {
        name: "account",
        label: "Service account",
        type: "choice",
        options: accounts,
        required: true,
      },
      { name: "provider", label: "Provider", type: "choice", options: issuers, required: true },
      {
        name: "claims",
        label: "Claims",
        type: "lines",
        hint: "One per line, such as repository_id=4711",
        required: true,
      },
      { name: "tenant", label: "Tenant", type: "choice", options: tenants },
      {
        name: "scopes",
        label: "Permissions",
        type: "chips",
        options: scopes,
        hint: "Leave empty for all of the account's permissions.",
      },
    ],
    send: ({ account, provider, claims, tenant, scopes: chosen }, key) =>
      send(
        "POST",
        `/service-accounts/${segment(account)}/actions/trust`,
        {
          provider,
          claims: claimsOf(claims),
          tenant: tenant || null,
          scopes: chosen?.length ? chosen : null,
        },
        { key },
      ),
  });
}

/**
 * Return the claims in lines of NAME=VALUE. Throws ApiProblem: a trust without one of its lines
 * would let in more than was meant.
 * @param {string} text
 */
function claimsOf(text) {
  /** @type {Map<string, string>} */
  const claims = new Map();
  const faults = [];
  for (const line of text.split("\n").filter((each) => each.trim())) {
    const [, name = "", value = ""] = /^\s*([^=]*?)\s*=\s*(.*?)\s*$/.exec(line) ?? [];
    if (!name || !value) faults.push(`${line.trim()} must have the form NAME=VALUE`);
    else if (claims.has(name)) faults.push(`${name} appears twice: add a trust for each value`);
    else claims.set(name, value);
  }
  const errors = faults.map((message) => ({ pointer: "/claims", code: "bad_format", message }));
  if (errors.length) throw new ApiProblem({ title: "invalid claims", errors });
  return Object.fromEntries(claims);
}

/** @param {ServiceAccountView} account @param {TrustView} trust */
function end(account, trust) {
  const { provider, claims } = trust;
  ask({
    title: `Revoke this trust of ${account.name}?`,
    text:
      `Clients logged in with a ${trust.provider_name} token for ` +
      `${claimLines(trust).join(", ")} lose access immediately.`,
    verb: "Revoke",
    run: () =>
      send("POST", `/service-accounts/${segment(account.id)}/actions/untrust`, {
        provider,
        claims,
      }),
  });
}
