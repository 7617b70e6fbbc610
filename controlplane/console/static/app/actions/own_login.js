/** What the account menu does with the caller's login: gives it to a terminal, and ends it. */

import { h } from "../../vendor/ui.js";
import { get, send } from "../core/api.js";
import { time } from "../core/format.js";
import { useRead } from "../core/read.js";
import { logOut } from "../core/session.js";
import { Button } from "../parts/button.js";
import { attempt } from "../parts/notices.js";
import { Dialog, openDialog } from "../parts/overlay.js";
import { ProblemBand } from "../parts/page.js";
import { showSecret } from "../parts/secret.js";

export async function showTerminalLogin() {
  const { command, expires_at: end } = await send("POST", "/terminal-codes");
  showSecret(
    "Log in from a terminal",
    command,
    h("p", null, `Paste it into your own terminal. It works once, until ${time(end)}.`),
  );
}

/** End a login at a provider; one of OpenID Connect has a session of its own. @param {string} provider */
export async function endSignOn(provider) {
  const { providers } = await get("/login-options");
  if (providers.some(({ name, kind }) => name === provider && kind === "oidc")) {
    openDialog((close) => h(LogOutQuestion, { provider, close }));
  } else {
    await logOut();
  }
}

/** "Only here" works while the provider is still being asked.
 * @param {{provider: string, close: () => void}} props
 */
function LogOutQuestion({ provider, close }) {
  const { data, problem } = useRead("/me/provider-logout");
  const lacksPage = data && !data.url ? `${provider} has no logout page` : "";
  const not = problem?.message ?? (data ? lacksPage : `waiting for ${provider}`);
  /** @param {string | null} [next] */
  const end = async (next) => {
    const isOut = await attempt("Log out", logOut);
    close();
    if (isOut && next) location.assign(next);
  };
  return h(
    Dialog,
    {
      title: "Log out",
      onClose: close,
      actions: [
        h(Button, { not, onClick: () => end(data?.url) }, `Also log out of ${provider}`),
        h(Button, { look: "primary", autofocus: true, onClick: () => end() }, "NovaCron only"),
      ],
    },
    h(ProblemBand, { problem }),
    h(
      "p",
      null,
      `While your ${provider} session is active, anyone using this browser can log in as you. `,
      lacksPage
        ? `${lacksPage}: log out there yourself.`
        : "Logging out there may also log you out of other applications.",
    ),
  );
}
