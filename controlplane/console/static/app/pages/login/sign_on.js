/**
 * Leads the browser to a provider of OpenID Connect, and takes its answer when the browser is back.
 *
 * The provider sends the browser to /login, and that page posts the code. So the session's cookie
 * is set by a request of the console itself, and stays SameSite=Strict.
 */

import { ApiProblem, send } from "../../core/api.js";

/** @import { SignOnView } from "../../api" */
/** A sign-on under way; `next` is the page to show after it.
 * @typedef {{provider: string, handle: string, next: string, expiresAt: string}} Begun
 */

/** In localStorage, since a provider's mail with a link opens another tab. */
const PREFIX = "novacron-sign-on:";
/** A path of this origin, but not the login page. Browsers drop tabs, and read \ as /. */
const OWN_PAGE = /^\/(?!\/|login\b)[^\s\\]*$/;

/**
 * Begin a sign-on, and leave this page for the provider's. Throws ApiProblem.
 *
 * Only the origin to which the provider returns can keep the handle, so the sign-on begins again
 * there. `wasSent` says that another origin has sent the browser here: it is not sent on again.
 * @param {string} provider
 * @param {string} next
 * @param {{wasSent?: boolean}} [options]
 */
export async function signOn(provider, next, { wasSent = false } = {}) {
  const begun = await send("POST", "/sign-ons", { provider, browser: true });
  const origin = otherOrigin(begun);
  if (!origin) {
    visitProvider(provider, begun, next);
  } else if (wasSent) {
    throw refusal(
      `${provider} redirects to ${origin}, but this page is at ${location.origin}. ` +
        "An administrator can set the public URL: `novacron cluster settings --public-url URL`",
    );
  } else {
    location.assign(`${origin}/login?${new URLSearchParams({ provider, next })}`);
  }
}

/** Return the origin to which the provider returns; "" if it is this page's. @param {SignOnView} begun */
export function otherOrigin(begun) {
  const { origin } = new URL(begun.redirect_uri ?? "", location.href);
  return origin === location.origin ? "" : origin;
}

/**
 * Keep the handle of a sign-on, and go to the provider.
 * @param {string} provider
 * @param {SignOnView} begun
 * @param {string} next
 */
export function visitProvider(provider, begun, next) {
  dropExpired();
  /** @type {Begun} */
  const kept = { provider, handle: begun.handle, next, expiresAt: begun.expires_at };
  localStorage.setItem(PREFIX + begun.state, JSON.stringify(kept));
  location.assign(begun.url ?? "");
}

/**
 * Return what ends the sign-on that a provider has answered, once. Throws ApiProblem.
 * @param {URLSearchParams} answer the query with which the browser has come back
 */
export function takeAnswer(answer) {
  const state = answer.get("state") ?? "";
  const begun = stored(PREFIX + state);
  localStorage.removeItem(PREFIX + state);
  dropExpired();
  // Anybody can make a link with an error's text, so that of an unknown state is not shown.
  if (!begun)
    throw refusal("this SSO login has expired or was started in another browser: log in again");
  const error = answer.get("error");
  if (error) {
    const why = answer.get("error_description");
    throw refusal(
      `the provider ${begun.provider} rejected the login (${error})${why ? `: ${why}` : ""}`,
    );
  }
  const [code, iss] = [answer.get("code") || null, answer.get("iss") || null];
  return { proof: { sign_on: { handle: begun.handle, state, code, iss } }, next: begun.next };
}

/**
 * Return a path with its query if it may follow a login, or else the first page.
 * @param {string | null} path
 */
export function ownPage(path) {
  return path && OWN_PAGE.test(path) ? path : "/";
}

function dropExpired() {
  for (const key of Object.keys(localStorage).filter((each) => each.startsWith(PREFIX))) {
    const isOpen = Date.parse(stored(key)?.expiresAt ?? "") > Date.now();
    if (!isOpen) localStorage.removeItem(key);
  }
}

/** @param {string} key @returns {Begun | null} */
function stored(key) {
  try {
    return JSON.parse(localStorage.getItem(key) ?? "null");
  } catch {
    return null;
  }
}

/** @param {string} detail */
export function refusal(detail) {
  return new ApiProblem({ code: "sign_on_refused", detail });
}
