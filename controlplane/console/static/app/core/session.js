/** Knows who is logged in and what they may do; logs in and out. */

import { batch, computed, signal } from "../../vendor/ui.js";
import {
  ApiProblem,
  cell,
  loginsEnded,
  noteMoment,
  openCell,
  read,
  refusals,
  send,
  tenant,
} from "./api.js";

/** @typedef {import("../api").MeView} Me */
/** @typedef {import("../api").NewSessionInput} Proof */

/** The caller; undefined until the first answer, null while nobody is logged in. */
export const me = signal(/** @type {Me | null | undefined} */ (undefined));

/** Why the login form is shown again, in words. */
export const loginNote = signal("");

/** The login has ended while a dialog was open: the page waits below the login form. */
export const isSuspended = signal(false);

const permissions = computed(() => new Set(me.value?.permissions ?? []));

/**
 * Tell whether the caller has a permission in the chosen tenant.
 * @param {string} permission
 */
export function may(permission) {
  return permissions.value.has(permission);
}

/**
 * Return why the caller may not do something, or "" if they may.
 * @param {string} permission
 */
export function forbidden(permission) {
  if (tenant.value === "*" && permission.endsWith(":write")) {
    return "select a single tenant to make changes";
  }
  return may(permission) ? "" : `your role does not have the permission ${permission}`;
}

/** Whether the caller has a role in the whole cluster, and so may choose all tenants. */
export const seesCell = computed(() => may("cluster:read"));

/** The tenant for requests about health: all for a cluster role, until it chooses one. */
export const healthTenant = computed(() => (seesCell.value && !tenant.value ? "*" : tenant.value));

/** Ask who is logged in. Throws ApiProblem if the replica does not answer. */
export async function findMe() {
  const before = me.peek();
  try {
    const { data, moment } = await read("/me");
    noteMoment(moment);
    batch(() => {
      me.value = data;
      isSuspended.value = false;
      loginNote.value = "";
    });
  } catch (error) {
    if (!(error instanceof ApiProblem)) throw error;
    // A tenant that was chosen before can be gone by now.
    if ((error.status === 404 || error.status === 403) && tenant.peek()) {
      chooseTenant("");
      await findMe();
      return;
    }
    // The role in the chosen cell, or the cell itself, can be gone too.
    if ((error.status === 404 || error.status === 403) && cell.id) openCell(undefined, "/cells");
    if (error.status !== 401) throw error;
    if (before) loginNote.value = "Your session has expired. Log in again to continue.";
    if (before && document.querySelector("dialog[open]")) isSuspended.value = true;
    else me.value = null;
  }
}

/** @param {Proof} proof */
export async function logIn(proof) {
  await send("POST", "/sessions", { ...proof, browser: true });
  await findMe();
}

export async function logOut() {
  try {
    await send("DELETE", "/sessions/current");
  } catch (error) {
    // The session can have ended by itself.
    if (!(error instanceof ApiProblem) || error.status !== 401) throw error;
  }
  me.value = null;
  isSuspended.value = false;
}

/** @param {string} name */
export function chooseTenant(name) {
  sessionStorage.setItem("tenant", name);
  tenant.value = name;
}

loginsEnded.subscribe((count) => {
  if (count && me.peek() && !isSuspended.peek()) void findMe();
});

/** A page that asks for something forbidden again and again must not ask this again as often. */
const LOOK_MS = 30_000;
let lookedAt = 0;
refusals.subscribe((count) => {
  if (!count || !me.peek() || Date.now() - lookedAt < LOOK_MS) return;
  lookedAt = Date.now();
  void findMe();
});
