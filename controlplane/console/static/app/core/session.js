/** Knows who is logged in and what they may do; logs in and out. */

import { batch, computed, signal } from "../../vendor/ui.js";
import {
  ApiProblem,
  cell,
  loginsEnded,
  noteMoment,
  read,
  refusals,
  send,
  startInCell,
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

/** Why the tenant or cell in the address cannot be used. */
export const refusedScope = signal(/** @type {ApiProblem | null} */ (null));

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

/** The name of the cell that is shown; empty outside a federation. */
export function cellName() {
  return cell.name || me.value?.cell_name || "";
}

/** The name of the one tenant that is shown; empty for all, and in a cluster without others. */
export function tenantName() {
  const person = me.value;
  if (!person || tenant.value === "*") return "";
  const isOnlyOne = seesCell.value && !person.sees_several_tenants && !cellName();
  return isOnlyOne ? "" : (person.tenant_name ?? "");
}

/** Commands that do the same in every tenant, unless they name a VM. */
const OF_THE_CLUSTER =
  /^(alert|cell|cloud|cluster|flavor|forecast|identity-provider|node|placement-rule|pool|price-list|sink|tenant|user)\b(?!.* --(for|skip) )/;

/**
 * Return a command line with the cell and tenant that are shown, unless it names its own.
 * @param {string} text
 */
export function scopedCommand(text) {
  return text.replace(/(^|; do )novacron (.*)/, (_, before, rest) => {
    const words = ` ${rest.replace(/'[^']*'/g, "''")} `;
    const options = [];
    if (cellName() && !/ --(cell|all-cells) /.test(words)) options.push("--cell", cellName());
    if (!/ --(tenant|all-tenants) /.test(words) && !OF_THE_CLUSTER.test(rest)) {
      const name = rest === "status" && healthTenant.value === "*" ? "" : tenantName();
      if (tenant.value === "*") options.push("--all-tenants");
      else if (name) options.push("--tenant", name);
    }
    return `${before}${["novacron", ...options, rest].join(" ")}`;
  });
}

/** Return the API's advice with `scopedCommand` applied to its commands. @param {string} text */
export function scopedAdvice(text) {
  if (!me.value) return text;
  return text.replace(/\bnovacron (?!init|login|up\b|whoami).*?(?=\bnovacron |$)/g, scopedCommand);
}

/** Ask who is logged in. Throws ApiProblem if the replica does not answer. */
export async function findMe() {
  const [before, asked] = [me.peek(), tenant.peek()];
  try {
    const { data, moment } = await read("/me");
    if (asked !== tenant.peek()) return;
    const member = before ? undefined : await firstCellOf(data);
    if (member) {
      startInCell(member.name);
      await findMe();
      return;
    }
    noteMoment(moment);
    batch(() => {
      // An address can have the tenant's id.
      if (asked && asked !== "*") tenant.value = data.tenant_name ?? asked;
      me.value = data;
      isSuspended.value = false;
      loginNote.value = "";
      refusedScope.value = null;
    });
  } catch (error) {
    if (!(error instanceof ApiProblem)) throw error;
    if (asked !== tenant.peek()) return;
    // Another tenant or cell must never stand in: it can have objects of the same names.
    if ((error.status === 404 || error.status === 403) && (asked || cell.name)) {
      refusedScope.value = error;
      return;
    }
    if (error.status !== 401) throw error;
    if (before) loginNote.value = "Your session has expired. Log in again to continue.";
    if (before && document.querySelector("dialog[open]")) isSuspended.value = true;
    else me.value = null;
  }
}

/** Return the member in which a user without a role at the hub starts. @param {Me} person */
async function firstCellOf(person) {
  const hasRole = person.cluster_role || person.tenants.length > 0;
  const isChosen = location.pathname === "/cells" || /[?&]cell=/.test(location.search);
  if (hasRole || isChosen || cell.name || !person.is_hub) return undefined;
  if (!person.permissions.includes("cells:read")) return undefined;
  const { data } = await read("/cells");
  return data.items.find(({ state, is_hub }) => state === "joined" && !is_hub);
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
