/** The dialogs that add, change, test and delete an identity provider. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { setQuery } from "../../core/router.js";
import { tables } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { ask, Dialog, openDialog } from "../../parts/overlay.js";
import { Band } from "../../parts/page.js";

/** @import { IdentityProviderView } from "../../api" */
/** @typedef {import("../../parts/form.js").FormField} FormField */
/** @typedef {import("../../parts/form.js").Values} Values */

/** @type {Record<string, string>} */
export const KINDS = {
  oidc: "OpenID Connect",
  programs: "Workload identity (token issuer)",
  directory: "Active Directory or LDAP",
};

/** @type {FormField} */
const ISSUER = { name: "issuer", label: "Issuer", hint: "The issuer URL.", required: true };
/** @type {FormField} */
const SECRET = { name: "client_secret", label: "Client secret", type: "password" };
/** @type {FormField} */
const CA = {
  name: "ca",
  label: "CA",
  type: "lines",
  hint: "In PEM format. Not needed if the control-plane servers already trust the certificate.",
};

/** The fields of each kind, named as in the API. @type {Record<string, FormField[]>} */
const FIELDS = {
  oidc: [
    ISSUER,
    { name: "client_id", label: "Client ID", required: true },
    SECRET,
    {
      name: "subject_claim",
      label: "Subject claim",
      hint: "Default: sub. Cannot be changed later.",
    },
    { name: "groups_claim", label: "Groups claim", hint: "Usually “groups”." },
    { name: "scopes", label: "Scopes", hint: "Usually “openid profile email”." },
    CA,
  ],
  programs: [
    ISSUER,
    CA,
    {
      name: "keys",
      label: "Keys",
      type: "lines",
      hint: "A JSON Web Key Set, if the replicas cannot reach the issuer.",
    },
  ],
  directory: [
    {
      name: "ldap",
      label: "Servers",
      hint: "Example: ldaps://dc1.example.com ldaps://dc2.example.com",
      required: true,
    },
    { name: "base", label: "Base DN", hint: "Example: DC=example,DC=com", required: true },
    {
      name: "person",
      label: "User DN template",
      hint: "Leave empty for Active Directory. Example: uid={},ou=people,dc=example,dc=com",
    },
    CA,
  ],
};
/** Fields that the form for changes lacks: they never change, or have a form of their own. */
const NOT_CHANGED = ["issuer", "client_id", "subject_claim", "client_secret"];
const LISTS = ["scopes", "ldap"];

/** @param {{id: string}} provider */
export function providerPath({ id }) {
  return /** @type {const} */ (`/identity-providers/${segment(id)}`);
}

/** Read the providers again; administrators of a tenant get no events of them. */
export function refresh() {
  void tables["identity-provider"].refresh();
}

/** @param {string} kind */
export function create(kind) {
  openForm({
    title: `Add provider: ${KINDS[kind]}`,
    verb: "Add",
    fields: [
      { name: "name", label: "Name", hint: "Example: company", required: true },
      { name: "description", label: "Description" },
      ...(FIELDS[kind] ?? []),
    ],
    send: (values, key) =>
      send("POST", "/identity-providers", { name: values.name, ...given(values) }, { key }),
    after: ({ name }) => {
      refresh();
      setQuery({ provider: name });
    },
  });
}

/**
 * Return the values of a form that are not empty and differ from those before, as the API takes them.
 * @param {Values} values
 * @param {Values} [before]
 */
function given(values, before = {}) {
  const texts = Object.entries(values).map(([name, value]) => [name, `${value ?? ""}`.trim()]);
  return Object.fromEntries(
    texts
      .filter(([name = "", text]) => text && text !== before[name])
      .map(([name = "", text = ""]) => [name, LISTS.includes(name) ? text.split(/\s+/) : text]),
  );
}

/**
 * @param {IdentityProviderView} provider
 * @param {string} not why the caller may not change it
 * @returns {import("../../parts/overlay.js").Item[]}
 */
export function itemsFor(provider, not) {
  const secret = { label: "Change secret…", not, run: () => changeSecret(provider) };
  const pause = { label: "Unlock user…", not, run: () => unlock(provider) };
  const issuer = { label: "Change issuer…", not, run: () => changeIssuer(provider) };
  return [
    ...(provider.kind === "oidc" ? [secret] : []),
    provider.kind === "directory" ? pause : issuer,
    { label: "Edit settings…", not, run: () => change(provider) },
    { label: "Delete…", icon: "cross", danger: true, not, run: () => remove(provider) },
  ];
}

/** @param {IdentityProviderView} provider */
function changeSecret(provider) {
  openForm({
    title: `New secret for ${provider.name}`,
    verb: "Save",
    text: "Existing sessions stay valid. New logins use the new secret.",
    fields: [{ ...SECRET, required: true }],
    send: (values, key) => send("PATCH", providerPath(provider), given(values), { key }),
    after: refresh,
  });
}

/** @param {IdentityProviderView} provider */
function changeIssuer(provider) {
  openForm({
    title: `New issuer for ${provider.name}`,
    verb: "Save",
    text:
      "Use this only if the same provider has a new URL: its subjects get access to the " +
      "existing accounts with the same subject. Rules and trusts are kept.",
    fields: [ISSUER, ...(provider.setup?.has_secret ? [{ ...SECRET, required: true }] : [])],
    send: (values, key) =>
      send("PATCH", providerPath(provider), { ...given(values), same_subjects: true }, { key }),
    after: refresh,
  });
}

/** @param {IdentityProviderView} provider */
function unlock(provider) {
  openForm({
    title: `Unlock a user of ${provider.name}`,
    verb: "Unlock",
    text:
      "This clears the lockout after failed logins. More failures may lock the account in the " +
      "directory.",
    fields: [{ name: "user", label: "Directory user name", required: true }],
    send: ({ user }, key) =>
      send("POST", `${providerPath(provider)}/actions/unlock`, { user }, { key }),
  });
}

/** @param {IdentityProviderView} provider */
function change(provider) {
  const { description, setup } = provider;
  const before = {
    description,
    groups_claim: setup?.groups_claim,
    scopes: setup?.scopes.join(" "),
    ldap: setup?.ldap.join(" "),
    base: setup?.base,
    person: setup?.person,
  };
  const own = (FIELDS[provider.kind] ?? []).filter(({ name }) => !NOT_CHANGED.includes(name));
  openForm({
    title: `Settings of ${provider.name}`,
    verb: "Save",
    text: "Empty fields keep their current values.",
    values: before,
    fields: [{ name: "description", label: "Description" }, ...own],
    send: (values, key) => send("PATCH", providerPath(provider), given(values, before), { key }),
    after: refresh,
  });
}

/** @param {IdentityProviderView} provider */
export function test(provider) {
  const title = `Test of ${provider.name}`;
  return attempt(title, async () => {
    const { replica, notes } = await send("POST", `${providerPath(provider)}/actions/test`, {});
    openDialog((close) =>
      h(
        Dialog,
        { title, onClose: close, actions: h(Button, { look: "primary", onClick: close }, "Done") },
        h(Band, { look: "good" }, `The test passed on replica ${replica}.`),
        h(
          "ul",
          { class: "names" },
          notes.map((text) => h("li", null, text)),
        ),
      ),
    );
  });
}

/** @param {IdentityProviderView} provider */
function remove(provider) {
  ask({
    title: `Delete the provider ${provider.name}?`,
    text:
      "The provider's sessions, rules and trusts are removed immediately. API keys of users " +
      "with no other login stop working. Accounts are kept, but are not linked again if you " +
      "re-add the provider.",
    typed: provider.name,
    verb: "Delete",
    run: () => send("DELETE", providerPath(provider)).then(refresh),
  });
}
