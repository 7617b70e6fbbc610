/** The caller's logins at identity providers, and the form that adds one to the account. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { logIn } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { Ago, Card, Empty } from "../../parts/page.js";
import { otherOrigin, refusal, visitProvider } from "../login/sign_on.js";

/** @import { LoginOption, MeView } from "../../api" */
/** @typedef {import("../../parts/form.js").FormField} FormField */
/** @typedef {import("../../parts/form.js").Values} Values */

/** @param {{person: MeView, providers: readonly LoginOption[]}} props */
export function Logins({ person, providers }) {
  const items = person.logins.map((login) => ({ ...login, id: login.provider }));
  const left = providers.filter(({ name }) => !items.some((each) => each.provider_name === name));
  const not = left.length ? "" : "you have a login at every provider";
  return h(
    Card,
    {
      title: "Single sign-on (SSO) logins",
      actions: h(Button, { icon: "plus", not, onClick: () => add(person, left) }, "Add login"),
    },
    listing({
      answer: { data: { items }, problem: null, reload: () => undefined },
      label: "Logins",
      head: ["Provider", "Subject", "Last login"],
      empty: h(
        Empty,
        null,
        "Link your company login to this account. Roles and API keys are kept.",
      ),
      row: (login) => [
        login.provider_name ?? "deleted provider",
        h("code", null, login.subject),
        login.signed_on_at ? h(Ago, { at: login.signed_on_at }) : "never",
      ],
    }),
  );
}

/** @param {MeView} person @param {LoginOption[]} providers */
function add(person, providers) {
  /** @param {Values} values */
  const isDirectory = (values) =>
    providers.some(({ name, kind }) => name === values.provider && kind === "directory");
  const options = providers.map(({ name }) => ({ value: name, label: name }));
  /** @type {FormField[]} */
  const present = [
    { name: "password", label: "Current NovaCron password", type: "password", required: true },
    {
      name: "keep",
      label: "Keep this password",
      type: "check",
      hint: "Otherwise the password is removed and its sessions end.",
    },
  ];
  /** @type {FormField[]} */
  const atDirectory = [
    { name: "user", label: "Directory user name" },
    { name: "secret", label: "Directory password", type: "password" },
    ...(person.second_factor ? [{ name: "code", label: "Authenticator code" }] : []),
  ];
  openForm({
    title: "Add login",
    verb: "Add",
    values: { provider: providers[0]?.name },
    text: `Log in at the provider to link that login to the account ${person.name}.`,
    fields: [
      { name: "provider", label: "Provider", type: "choice", options },
      ...(person.has_password ? present : []),
      ...atDirectory.map((field) => ({ ...field, when: isDirectory, required: true })),
    ],
    send: join,
  });
}

/** @param {Values} values */
async function join({ provider, password, keep, user, secret, code }) {
  const order = { provider, browser: true, password, keep_password: !!keep };
  const begun = await send("POST", "/me/actions/add-login", order);
  if (begun.kind === "directory") {
    await logIn({ sign_on: { handle: begun.handle }, user: user.trim(), password: secret, code });
    return;
  }
  // The session's cookie is not at the other origin, where a sign-on would make a second account.
  const origin = otherOrigin(begun);
  if (origin) {
    throw refusal(`the provider redirects to ${origin}: open the console there to add the login`);
  }
  visitProvider(provider, begun, "/access?tab=me");
}
