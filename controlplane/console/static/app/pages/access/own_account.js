/** The caller's own account: roles, logins, password, second factor, sessions. */

import { h } from "../../../vendor/ui.js";
import { ApiProblem, segment, send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { findMe, me } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Card, Empty, Facts } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";
import { Logins } from "./logins.js";

/** @import { MeView, SessionView } from "../../api" */

export function OwnAccount() {
  const person = me.value;
  const isUser = person?.kind === "user";
  // A replica of 0.5 knows neither logins nor providers.
  const logins = person?.logins;
  const providers = useRead(isUser && logins ? "/login-options" : null).data?.providers ?? [];
  if (!person) return null;
  const hasPassword = isUser && (person.has_password || !logins?.length);
  const hasDirectory = providers.some(
    ({ name, kind }) => kind === "directory" && logins?.some((each) => each.provider_name === name),
  );
  return [
    h(
      "div",
      { key: "cards", class: "columns" },
      h(
        Card,
        { title: person.name },
        h(Facts, {
          facts: [
            ["Kind", person.kind === "token" ? "token of novacron init" : person.kind],
            ["In the cluster", person.cluster_role],
            ["In tenants", person.tenants.map((each) => `${each.name}: ${each.role}`).join(", ")],
            ["Works in", person.tenant_name],
            ["Signed on at", person.provider],
            ["Login ends", person.expires_at && fullTime(person.expires_at)],
          ],
        }),
      ),
      hasPassword ? h(Password, { person }) : hasDirectory && h(DirectoryFactor, { person }),
    ),
    !!(providers.length || logins?.length) && h(Logins, { key: "logins", person, providers }),
    h(Sessions, { key: "sessions" }),
  ];
}

/** @param {{person: MeView}} props */
function Password({ person }) {
  return h(
    Card,
    { title: "Password and second factor" },
    h(
      "p",
      null,
      person.second_factor
        ? "A login with your password also needs a one-time password of your app."
        : "Your password alone lets you in. An app with one-time passwords makes it safer.",
    ),
    h(
      "p",
      { class: "buttons" },
      h(Button, { onClick: changePassword }, "Change the password"),
      h(SecondFactorButton, { person }),
    ),
  );
}

/** The second factor of a person whose only password is a directory's. @param {{person: MeView}} props */
function DirectoryFactor({ person }) {
  return h(
    Card,
    { title: "Second factor" },
    h(
      "p",
      null,
      person.second_factor
        ? "A login with the directory's password also needs a one-time password of your app."
        : "The directory's password alone lets you in. An app with one-time passwords makes it safer.",
    ),
    h("p", { class: "buttons" }, h(SecondFactorButton, { person })),
  );
}

/** @param {{person: MeView}} props */
function SecondFactorButton({ person }) {
  return person.second_factor
    ? h(Button, { onClick: endSecondFactor }, "End the second factor")
    : h(Button, { onClick: beginSecondFactor }, "Add a second factor");
}

function changePassword() {
  openForm({
    title: "Change the password",
    verb: "Change",
    text: "Your other sessions end.",
    fields: [
      { name: "current", label: "Present password", type: "password", required: true },
      { name: "new", label: "New password", type: "password", required: true },
      { name: "repeated", label: "New password, once more", type: "password", required: true },
    ],
    send: async (values) => {
      if (values.new !== values.repeated) {
        const errors = [{ pointer: "/repeated", code: "differs", message: "is not the same" }];
        throw new ApiProblem({ title: "the passwords differ", errors });
      }
      await send("PUT", "/me/password", { current: values.current, new: values.new });
    },
  });
}

function beginSecondFactor() {
  return attempt("Add a second factor", async () => {
    const { secret, uri } = await send("POST", "/me/actions/begin-second-factor", {});
    openForm({
      title: "Add a second factor",
      verb: "Confirm",
      text: [
        "Enter this key in your app for one-time passwords, or ",
        h("a", { href: uri }, "open the app on this device"),
        ":",
        h("span", { class: "secret" }, h("code", null, secret)),
      ],
      fields: [{ name: "code", label: "The code that the app shows now", required: true }],
      send: ({ code }) => send("POST", "/me/actions/confirm-second-factor", { code }),
      after: ({ recovery_codes: codes }) => {
        void findMe();
        showSecret(
          "Your recovery codes",
          codes.join("\n"),
          h("p", null, "Each lets you in once, if you lose the app."),
        );
      },
    });
  });
}

function endSecondFactor() {
  openForm({
    title: "End the second factor",
    verb: "End it",
    text: "Your password alone will then let you in.",
    fields: [{ name: "password", label: "Password", type: "password", required: true }],
    send: ({ password }) => send("POST", "/me/actions/end-second-factor", { password }),
    after: () => void findMe(),
  });
}

function Sessions() {
  const answer = useRead("/sessions", [me.value], { query: { limit: 100 } });
  /** @param {SessionView} session */
  const end = (session) =>
    attempt("End the session", async () => {
      await send("DELETE", `/sessions/${segment(session.id)}`);
      answer.reload();
    });
  return h(
    Card,
    { title: "Where you are logged in" },
    listing({
      answer,
      label: "Sessions",
      head: ["Since", "From", "With", "Ends", ""],
      empty: h(Empty, null, "You have no session: this login is an API key."),
      row: (session) => [
        h(Ago, { at: session.created_at }),
        session.address,
        session.browser ? "a browser" : "the command",
        fullTime(session.expires_at),
        session.current ? "this one" : h(Button, { onClick: () => end(session) }, "End"),
      ],
    }),
  );
}
