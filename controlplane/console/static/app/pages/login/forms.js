/** The forms of the login page: a name with a password of NovaCron or a directory, and a token. */

import { h, useState } from "../../../vendor/ui.js";
import { Button } from "../../parts/button.js";
import { TextField } from "../../parts/fields.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @typedef {import("../../core/session.js").Proof} Proof */
/** @typedef {{isBusy: boolean, enter: (proof: Proof) => unknown}} FormProps */

/** @param {FormProps & {directory: string, needsCode: boolean}} props "" is NovaCron itself */
export function PasswordForm({ directory, needsCode, isBusy, enter }) {
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  const [code, setCode] = useState("");
  const at = directory && ` at ${directory}`;
  const submit = () =>
    enter({
      user: user.trim(),
      password,
      ...(needsCode && code ? { code } : {}),
      ...(directory ? { provider: directory } : {}),
    });
  return h(
    LoginForm,
    { isBusy, submit },
    h(TextField, {
      label: `Name${at}`,
      name: "username",
      autocomplete: "username",
      value: user,
      onChange: setUser,
      autofocus: true,
      required: true,
    }),
    h(TextField, {
      label: `Password${at}`,
      name: "password",
      type: "password",
      autocomplete: "current-password",
      value: password,
      onChange: setPassword,
      required: true,
    }),
    needsCode &&
      h(TextField, {
        label: "Authenticator code",
        autocomplete: "one-time-code",
        value: code,
        onChange: setCode,
        autofocus: true,
        required: true,
        hint: "You can also enter a recovery code.",
      }),
  );
}

/** @param {FormProps} props */
export function TokenForm({ isBusy, enter }) {
  const [token, setToken] = useState("");
  return h(
    LoginForm,
    { isBusy, submit: () => enter({ token: token.trim() }) },
    h(TextField, {
      label: "Token",
      type: "password",
      value: token,
      onChange: setToken,
      autofocus: true,
      required: true,
      hint: "Starts with nck_. novacron init saves the first token to a file.",
    }),
  );
}

/** @param {{isBusy: boolean, submit: () => unknown, children?: Children}} props */
function LoginForm({ isBusy, submit, children }) {
  /** @param {Event} event */
  const onSubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return h(
    "form",
    { onSubmit },
    children,
    h(Button, { type: "submit", look: "primary", busy: isBusy }, "Log in"),
  );
}
