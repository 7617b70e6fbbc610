/** Identity providers: the list, and of one of them its settings, its addresses and its rules. */

import { h } from "../../../vendor/ui.js";
import { quoted } from "../../core/format.js";
import { place } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button, Copy } from "../../parts/button.js";
import { pathOf } from "../../parts/events.js";
import { listing, tableAnswer } from "../../parts/listing.js";
import { openMenu } from "../../parts/overlay.js";
import { Card, Command, Empty, Facts, withPages } from "../../parts/page.js";
import { create, itemsFor, KINDS, test } from "./provider_dialogs.js";
import { Rules } from "./provider_rules.js";

/** @import { IdentityProviderView, ProviderSetup } from "../../api" */

const ABOUT =
  "Add an identity provider for single sign-on (SSO) with company accounts, or to let CI jobs " +
  "log in without a stored secret. See docs/sign-on.md for the steps.";

export function Providers() {
  const providers = table("identity-provider");
  const not = forbidden("identity-providers:write");
  const open = providers.find(place.value.query.get("provider") ?? "") ?? providers.all()[0];
  const kinds = Object.entries(KINDS).map(([kind, label]) => ({ label, run: () => create(kind) }));
  /** @param {Event} event */
  const add = (event) => openMenu(event, kinds, "Provider type");
  return [
    h(
      Card,
      {
        key: "list",
        title: "Identity providers",
        actions: h(Button, { icon: "plus", not, opens: true, onClick: add }, "Add provider"),
      },
      listing({
        answer: tableAnswer(providers),
        label: "Identity providers",
        head: ["Name", "Type", "Rules", ""],
        empty: h(Empty, null, withPages(ABOUT)),
        row: (provider) => cellsOf(provider, provider.id === open?.id, not),
      }),
    ),
    open?.setup && h(Setup, { key: "setup", provider: open, setup: open.setup }),
    open && open.kind !== "programs" && h(Rules, { key: "rules", provider: open }),
  ];
}

/** @param {IdentityProviderView} provider @param {boolean} isOpen @param {string} not */
function cellsOf(provider, isOpen, not) {
  const { id, name, kind } = provider;
  return [
    h(
      "span",
      null,
      isOpen
        ? h("strong", { "aria-current": "true" }, name)
        : h("a", { href: pathOf("identity-provider", id, name) }, name),
      h("small", { class: "quiet" }, ` ${provider.description}`),
    ),
    KINDS[kind] ?? kind,
    kind === "programs" ? "" : provider.rules.length,
    h(
      "span",
      { class: "buttons" },
      h(Button, { not, label: `Test ${name}`, onClick: () => test(provider) }, "Test"),
      h(Button, {
        look: "quiet",
        icon: "more",
        opens: true,
        label: `Actions for ${name}`,
        onClick: (event) => openMenu(event, itemsFor(provider, not), name),
      }),
    ),
  ];
}

/** @param {{provider: IdentityProviderView, setup: ProviderSetup}} props */
function Setup({ provider, setup }) {
  const { name, kind } = provider;
  return h(
    "div",
    { class: "columns" },
    h(
      Card,
      {
        title: `Settings of ${name}`,
        actions: h(Command, { text: `novacron identity-provider show ${quoted(name)}` }),
      },
      h(Facts, {
        facts: [
          ["Issuer", setup.issuer],
          ["Client ID", setup.client_id],
          ["Secret", kind === "oidc" && (setup.has_secret ? "stored" : "none")],
          ["Subject claim", setup.subject_claim],
          ["Groups claim", setup.groups_claim],
          ["Scopes", setup.scopes.join(" ")],
          ["Servers", setup.ldap.join(", ")],
          ["Base DN", setup.base],
          [
            "User DN template",
            kind === "directory" && (setup.person ?? "Active Directory default"),
          ],
          ["Trusted CAs", setup.has_ca ? "custom CA" : "system CAs"],
          ["Keys", setup.has_keys && "stored, not fetched from the issuer"],
        ],
      }),
    ),
    kind !== "directory" &&
      h(
        Card,
        { title: `Values to register at ${name}` },
        setup.redirect_uris.length > 0 &&
          copied("Redirect URIs for login and logout:", setup.redirect_uris),
        setup.back_channel_logout_uri &&
          copied("Back-channel logout URI:", [setup.back_channel_logout_uri]),
        setup.audience && copied("Audience for workload tokens:", [setup.audience]),
      ),
  );
}

/** @param {string} about @param {readonly string[]} texts */
function copied(about, texts) {
  return h(
    "div",
    { class: "to-register" },
    h("p", null, about),
    texts.map((text) =>
      h("p", { class: "secret" }, h("code", null, text), h(Copy, { text, label: `Copy ${text}` })),
    ),
  );
}
