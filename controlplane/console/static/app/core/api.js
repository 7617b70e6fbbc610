/**
 * Sends requests to the replica that serves this page: to its API, and for further modules.
 *
 * A write has an idempotency key and is sent again until the cluster has a leader, so a double click
 * or a lost answer does nothing twice.
 */

import { signal } from "../../vendor/ui.js";

/** @typedef {{pointer: string, code: string, message: string}} FieldFault */
/** @typedef {string | number | boolean | null | undefined} Value */
/** @typedef {Record<string, Value | Value[]>} Query */
/** @typedef {import("../api").Answers} Answers */
/** @typedef {import("../api").Bodies} Bodies */
/**
 * The form of a path, as `Answers` has it: {} stands for each part that varies.
 * @template {string} Path
 * @typedef {Path extends `${infer First}/${infer Rest}` ? `${Form<First>}/${Form<Rest>}`
 *   : string extends Path ? "{}" : Path} Form
 */
/**
 * What a request such as "GET /vms/web-1" answers; unknown for a path that is not known before.
 * @template {string} Request
 * @typedef {Form<Request> extends keyof Answers ? Answers[Form<Request>] : unknown} Answer
 */
/**
 * @template {string} Request
 * @typedef {Form<Request> extends keyof Bodies ? Bodies[Form<Request>] : unknown} Body
 */
/**
 * @typedef {object} ReadOptions
 * @property {Query} [query]
 * @property {string} [tenant] instead of the chosen one
 * @property {boolean} [isSlow] the answer may take a minute, and is asked for only once
 * @property {number} [slowLimitMs] instead of that minute
 * @property {AbortSignal} [signal]
 */
/**
 * @typedef {object} WriteOptions
 * @property {Query} [query]
 * @property {string} [key] the idempotency key; make it when a dialog opens
 * @property {string} [ifMatch] refuses the write if the object has changed since this revision
 * @property {string} [tenant] instead of the chosen one
 * @property {number} [waitS] answer only once the operation has ended, or after this time
 * @property {AbortSignal} [signal]
 */

export const BASE = "/api/v1";

const RETRY_MS = [300, 700, 1500, 2500];
const WRITE_LIMIT_MS = 30_000;
const SHOW_WAIT_MS = 1000;
/** A read that has no answer by then is asked again. */
const READ_LIMIT_MS = 15_000;
const SLOW_READ_LIMIT_MS = 60_000;
/** Answers after which a read is asked again: the replica is a little behind, or has no leader. */
const READ_TRIES = 3;
/** A request over the account's limit is sent again, as Retry-After says, for so long. */
const OVER_LIMIT_MS = 300_000;
const RETRY_AFTER_MAX_S = 60;

const arrival = new URLSearchParams(location.search);

/** The tenant that requests name; "" lets the API choose, "*" lists the objects of all tenants. */
export const tenant = signal(arrival.get("tenant") ?? "");

/**
 * The member of a federation that the hub passes requests to; empty for this cluster itself. The
 * first answer gives the id, or shows that the name is this cluster's own.
 */
export const cell = { id: "", name: arrival.get("cell") ?? "" };

/** Send requests to a member, before any page is shown. @param {string} name */
export function startInCell(name) {
  cell.name = name;
  newest = "";
}

/** The login, the preferences and the list of cells are the hub's in every cell. */
const OF_THE_HUB = /^\/(sessions|sign-ons|login-|terminal-codes|me\/|cells)/;

/** Why a write has no answer yet, in words; empty otherwise. */
export const waiting = signal("");

/** Counts refusals because the login has ended; the page then shows the login form. */
export const loginsEnded = signal(0);

/** Counts refusals for lack of a permission: the caller's roles may have changed. */
export const refusals = signal(0);

/** The newest moment that this page has seen: later answers must not be older. */
let newest = "";

/** An answer that reports a problem (RFC 9457), or the lack of an answer. */
export class ApiProblem extends Error {
  /**
   * @param {Partial<{status: number, code: string, title: string, detail: string,
   *   request_id: string, retryable: boolean, errors: FieldFault[], reason: string}>} problem
   * @param {string | null} [retryAfter] the answer's header
   */
  constructor(problem, retryAfter) {
    super(problem.detail || problem.title || "the request failed");
    this.status = problem.status ?? 0;
    this.code = problem.code ?? "no_answer";
    this.reason = problem.reason ?? "";
    this.requestId = problem.request_id ?? "";
    this.retryable = problem.retryable ?? false;
    /** @type {FieldFault[]} */
    this.errors = problem.errors ?? [];
    const afterS = Math.min(Math.max(Number(retryAfter) || 1, 1), RETRY_AFTER_MAX_S);
    /** How long to wait, if the account is over its limit; otherwise 0. */
    this.overLimitMs = this.code === "too_many_requests" ? afterS * 1000 : 0;
    /** An earlier attempt of the same write may have been carried out. */
    this.wasRepeated = false;
  }
}

/** @param {unknown} error */
export function isAborted(error) {
  return error instanceof DOMException && error.name === "AbortError";
}

/**
 * Tell whether a failure ends by itself within seconds. A silent import source needs a person.
 * @param {unknown} error
 * @returns {error is ApiProblem}
 */
function isBrief(error) {
  if (!(error instanceof ApiProblem) || error.overLimitMs) return false;
  return error.retryable && error.code !== "source_unreachable";
}

/** @param {string} moment */
export function noteMoment(moment) {
  if (isNewer(moment, newest)) newest = moment;
}

export function newestMoment() {
  return newest;
}

/**
 * Tell whether one moment of the cluster is after another. Both have the form epoch.revision….
 * @param {string} one
 * @param {string} other
 */
export function isNewer(one, other) {
  if (other === "") return one !== "";
  const [epoch = 0, revision = 0, seq = 0] = one.split(".").map(Number);
  const [epoch2 = 0, revision2 = 0, seq2 = 0] = other.split(".").map(Number);
  return epoch - epoch2 > 0 || (epoch === epoch2 && (revision - revision2 || seq - seq2) > 0);
}

/** A key under which a write happens once, however often it is sent. */
export function newKey() {
  return crypto.randomUUID();
}

/** @param {string} text */
export function segment(text) {
  return encodeURIComponent(text);
}

/** Headers that every request needs. @param {string} [path] */
export function headers(path = "") {
  /** @type {Record<string, string>} */
  const all = { "X-Novacron-Console": "1", Accept: "application/json" };
  if (cell.name && OF_THE_HUB.test(path)) return all;
  if (cell.name) all["X-Novacron-Cell"] = cell.id || cell.name;
  if (tenant.value) all["X-Novacron-Tenant"] = tenant.value;
  return all;
}

/** Only a member's response has a cell's revision. @param {Response} response */
function identifyCell(response) {
  cell.id = response.headers.get("X-Novacron-Cell-Revision")?.split(":")[0] ?? "";
  if (!cell.id) cell.name = "";
}

/** Return the chosen cell's revision in a response. @param {Response} response */
function momentOf(response) {
  if (!cell.name) return response.headers.get("X-Novacron-Revision") ?? "";
  return response.headers.get("X-Novacron-Cell-Revision")?.split(":")[1] ?? "";
}

/**
 * @param {string} path below the base path
 * @param {Query} [query]
 */
export function address(path, query = {}) {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    for (const each of Array.isArray(value) ? value : [value]) {
      if (each !== undefined && each !== null && each !== "") parameters.append(name, `${each}`);
    }
  }
  const text = parameters.toString();
  return `${BASE}${path}${text && "?"}${text}`;
}

/**
 * Return the answer to a GET, and the moment that it shows.
 * @template {string} Path
 * @param {Path} path
 * @param {ReadOptions} [options]
 * @returns {Promise<{data: Answer<`GET ${Path}`>, moment: string, etag: string}>}
 */
export async function read(path, options = {}) {
  const sent = headers(path);
  if (options.tenant) sent["X-Novacron-Tenant"] = options.tenant;
  if (newest && cell.id) sent["X-Novacron-Min-Cell-Revision"] = `${cell.id}:${newest}`;
  else if (newest) sent["X-Novacron-Min-Revision"] = newest;
  for (let attempt = 1; ; attempt++) {
    try {
      const response = await withinLimit(() => {
        const { isSlow, slowLimitMs = SLOW_READ_LIMIT_MS } = options;
        const limit = AbortSignal.timeout(isSlow ? slowLimitMs : READ_LIMIT_MS);
        return answeredOnce(address(path, options.query), {
          headers: sent,
          signal: options.signal ? AbortSignal.any([options.signal, limit]) : limit,
        });
      }, options.signal);
      if (cell.name && !cell.id && !OF_THE_HUB.test(path)) identifyCell(response);
      const moment = momentOf(response);
      const etag = response.headers.get("ETag") ?? "";
      return { data: await response.json(), moment, etag };
    } catch (error) {
      const again = isBrief(error) && !options.isSlow && attempt < READ_TRIES;
      if (!again) throw error;
      await pause(RETRY_MS[attempt - 1] ?? 0, options.signal);
    }
  }
}

/**
 * Return the body of the answer to a GET.
 * @template {string} Path
 * @param {Path} path
 * @param {Query} [query]
 * @param {AbortSignal} [signal]
 * @returns {Promise<Answer<`GET ${Path}`>>}
 */
export async function get(path, query, signal) {
  return (await read(path, { query, signal })).data;
}

/**
 * Send a change and return the answer's body. Repeats it under its key while no replica leads.
 * @template {"POST" | "PUT" | "PATCH" | "DELETE"} Method
 * @template {string} Path
 * @param {Method} method
 * @param {Path} path
 * @param {Body<`${Method} ${Path}`>} [body]
 * @param {WriteOptions} [options]
 * @returns {Promise<Answer<`${Method} ${Path}`>>}
 */
export async function send(method, path, body, options = {}) {
  const sent = headers(path);
  sent["Idempotency-Key"] = options.key ?? newKey();
  if (body !== undefined) sent["Content-Type"] = "application/json";
  if (options.tenant) sent["X-Novacron-Tenant"] = options.tenant;
  if (options.ifMatch) sent["If-Match"] = options.ifMatch;
  if (options.waitS) sent.Prefer = `wait=${options.waitS}`;
  const text = body === undefined ? undefined : JSON.stringify(body);
  const init = { method, headers: sent, body: text, signal: options.signal };
  const started = performance.now();
  const timer = setTimeout(() => {
    waiting.value = "waiting for the cluster to respond";
  }, SHOW_WAIT_MS);
  try {
    for (let attempt = 0; ; attempt++) {
      try {
        const response = await answered(address(path, options.query), init, () => {
          clearTimeout(timer);
          waiting.value = "your account has reached its rate limit: your change will be retried";
        });
        noteMoment(momentOf(response));
        return await response.json();
      } catch (error) {
        const isOver = performance.now() - started > WRITE_LIMIT_MS;
        if (error instanceof ApiProblem) error.wasRepeated = attempt > 0;
        if (!isBrief(error) || isOver) throw error;
        if (waiting.value && error.code !== "no_answer") {
          waiting.value = "the cluster is electing a leader: your change will be retried";
        }
        await pause(RETRY_MS[Math.min(attempt, RETRY_MS.length - 1)] ?? 0, options.signal);
      }
    }
  } finally {
    clearTimeout(timer);
    waiting.value = "";
  }
}

/**
 * Return a successful response, also after waiting for the account's limit. Throws ApiProblem.
 * @param {string} url
 * @param {RequestInit} init
 * @param {() => void} [onWait]
 */
export function answered(url, init, onWait) {
  return withinLimit(() => answeredOnce(url, init), init.signal ?? undefined, onWait);
}

/**
 * @param {() => Promise<Response>} ask
 * @param {AbortSignal} [signal]
 * @param {() => void} [onWait]
 */
async function withinLimit(ask, signal, onWait) {
  for (const end = performance.now() + OVER_LIMIT_MS; ;) {
    try {
      return await ask();
    } catch (error) {
      const ms = error instanceof ApiProblem ? error.overLimitMs : 0;
      if (!ms || performance.now() > end) throw error;
      onWait?.();
      await pause(ms, signal);
    }
  }
}

/**
 * Return a successful response. Throws ApiProblem otherwise.
 * @param {string} url
 * @param {RequestInit} init
 */
export async function answeredOnce(url, init) {
  /** @type {Response} */
  let response;
  try {
    response = await fetch(url, { credentials: "same-origin", cache: "no-store", ...init });
  } catch (error) {
    if (isAborted(error)) throw error;
    throw new ApiProblem({
      title: "no response",
      detail: "this replica is not responding",
      retryable: true,
    });
  }
  if (response.ok) return response;
  throw await problemOf(response);
}

/** @param {Response} response */
async function problemOf(response) {
  /** @type {Partial<import("../api").Problem>} */
  let body = {};
  try {
    body = await response.json();
  } catch {
    // A proxy's page, say.
    body = { title: `the server responded with ${response.status} ${response.statusText}` };
  }
  const retryAfter = response.headers.get("Retry-After");
  const problem = new ApiProblem({ ...body, status: response.status }, retryAfter);
  if (problem.status === 401 && problem.code === "unauthenticated") loginsEnded.value += 1;
  if (problem.status === 403) refusals.value += 1;
  return problem;
}

/**
 * @param {number} ms
 * @param {AbortSignal} [signal]
 */
export function pause(ms, signal) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(undefined), ms);
    signal?.addEventListener("abort", () => {
      clearTimeout(timer);
      reject(new DOMException("aborted", "AbortError"));
    });
  });
}

const MODULE_RETRY_MS = [200, 600, 1500];

/**
 * Return a module that a page needs only now and then. Browsers give up on a file when their
 * machine changes its network, so it is asked for again a few times.
 * @template T
 * @param {() => Promise<T>} fetched imports the module
 * @returns {Promise<T>}
 */
export async function loaded(fetched) {
  for (const wait of MODULE_RETRY_MS) {
    try {
      return await fetched();
    } catch {
      await pause(wait);
    }
  }
  return fetched();
}

/**
 * Load a module ahead of its use, which asks again if this fails.
 * @param {() => Promise<unknown>} fetched imports the module
 */
export function loadAhead(fetched) {
  fetched().catch(() => undefined);
}
