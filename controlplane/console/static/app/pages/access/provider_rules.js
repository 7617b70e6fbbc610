/** The rules of an identity provider: which of its groups has which role. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Card, Empty } from "../../parts/page.js";
import { providerPath, refresh } from "./provider_dialogs.js";
import { placeOf, ROLE_FIELDS, usualRole } from "./roles.js";

/** @import { GroupRoleView, IdentityProviderView } from "../../api" */

/** @param {{provider: IdentityProviderView}} props */
export function Rules({ provider }) {
  const not = forbidden("service-accounts:write");
  const items = provider.rules.map((rule) => ({ ...rule, id: `${rule.tenant} ${rule.group}` }));
  return h(
    Card,
    {
      title: `Rules of ${provider.name}`,
      actions: h(Button, { icon: "plus", not, onClick: () => grant(provider) }, "Add rule"),
    },
    listing({
      answer: { data: { items }, problem: null, reload: refresh },
      label: `Rules of ${provider.name}`,
      head: ["Group", "Role", "Scope", ""],
      empty: h(Empty, null, "Rules map groups to roles. Users without a role cannot log in."),
      row: (rule) => [
        h("span", null, rule.group, h("small", { class: "quiet" }, ` ${rule.label}`)),
        rule.role,
        placeOf(rule),
        h(Button, { look: "danger", not, onClick: () => revoke(provider, rule) }, "Revoke"),
      ],
    }),
  );
}

/** @param {IdentityProviderView} provider */
function grant(provider) {
  openForm({
    title: `Assign role to a group of ${provider.name}`,
    verb: "Assign",
    values: usualRole(),
    text:
      "Members get the role at their next login. It replaces the group's current role in this " +
      "scope.",
    fields: [
      { name: "group", label: "Group", hint: "As the provider sends it.", required: true },
      { name: "label", label: "Label", hint: "A display name, if the provider sends only an ID." },
      ...ROLE_FIELDS,
    ],
    send: ({ group, label, role, tenant }, key) =>
      send(
        "POST",
        `${providerPath(provider)}/actions/grant`,
        { group: group.trim(), label: label || null, role, tenant: tenant || null },
        { key },
      ),
    after: refresh,
  });
}

/** @param {IdentityProviderView} provider @param {GroupRoleView} rule */
function revoke(provider, rule) {
  const { group, tenant } = rule;
  ask({
    title: `Revoke the role of ${rule.label || group}?`,
    text:
      `Members lose the role ${rule.role} in ${placeOf(rule)} within seconds. Directly assigned ` +
      "roles are kept.",
    verb: "Revoke",
    run: () =>
      send("POST", `${providerPath(provider)}/actions/revoke`, { group, tenant }).then(refresh),
  });
}
