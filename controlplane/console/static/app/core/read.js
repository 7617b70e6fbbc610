/** Reads what the event stream does not carry, and reads it again when something about it changes. */

import { useEffect, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, address, isAborted, pause, read } from "./api.js";
import { connection } from "./stream.js";

/** @typedef {import("./api.js").Query} Query */
/** @template {string} Request @typedef {import("./api.js").Answer<Request>} Answer */
/**
 * What a page has of an answer: the data of the last read that succeeded, and what is wrong since.
 * @template Data
 * @typedef {{data: Data | undefined, problem: ApiProblem | null}} Found
 */
/** @template Data @typedef {Found<Data> & {reload: () => void}} Reading */

/** The usual pause between two reads of the same. */
const GAP_MS = 1000;
/** @type {Found<never>} */
const NOTHING = { data: undefined, problem: null };

/**
 * Return the answer to a GET. It is read again when one of `inputs` changes, but never while the
 * page is hidden; the last answer stays until then, also if the next read fails.
 * @template {string} Path
 * @param {Path | null} path null reads nothing
 * @param {unknown[]} [inputs] such as the revision of the object; always as many
 * @param {{query?: Query, tenant?: string, gapMs?: number}} [options]
 * @returns {Reading<Answer<`GET ${Path}`>>}
 */
export function useRead(path, inputs = [], { query, tenant, gapMs = GAP_MS } = {}) {
  const name = path === null ? "" : `${address(path, query)} ${tenant}`;
  /** @type {Found<Answer<`GET ${Path}`>> & {name: string}} */
  const nothing = { ...NOTHING, name };
  const [answer, setAnswer] = useState(nothing);
  const reader = useRef(/** @type {Reader<Path> | null} */ (null));
  useEffect(() => {
    if (path === null) return undefined;
    const own = new Reader(path, { query, tenant }, gapMs, (next) => setAnswer({ ...next, name }));
    reader.current = own;
    return () => own.end();
  }, [name]);
  useEffect(() => reader.current?.ask(), [name, ...inputs]);
  const isLive = connection.value.state === "live";
  useEffect(() => {
    if (isLive) reader.current?.askAfterFailure();
  }, [isLive]);
  const reload = () => reader.current?.ask();
  return { ...(answer.name === name ? answer : NOTHING), reload };
}

/**
 * Reads one path, once at a time.
 * @template {string} Path
 */
class Reader {
  /**
   * @param {Path} path
   * @param {{query?: Query, tenant?: string}} options
   * @param {number} gapMs
   * @param {(answer: Found<Answer<`GET ${Path}`>>) => void} tell
   */
  constructor(path, options, gapMs, tell) {
    this.path = path;
    this.options = options;
    this.gapMs = gapMs;
    this.tell = tell;
    /** @type {Found<Answer<`GET ${Path}`>>} */
    this.answer = NOTHING;
    this.isAsked = false;
    this.isWorking = false;
    this.ending = new AbortController();
    document.addEventListener("visibilitychange", () => void this.work(), {
      signal: this.ending.signal,
    });
  }

  ask() {
    this.isAsked = true;
    void this.work();
  }

  askAfterFailure() {
    if (this.answer.problem) this.ask();
  }

  end() {
    this.ending.abort();
  }

  async work() {
    if (this.isWorking) return;
    this.isWorking = true;
    try {
      while (this.isAsked && !document.hidden) {
        this.isAsked = false;
        await this.read();
        await pause(this.gapMs, this.ending.signal);
      }
    } catch (error) {
      if (!isAborted(error)) throw error;
    } finally {
      this.isWorking = false;
    }
  }

  async read() {
    try {
      const { data } = await read(this.path, { ...this.options, signal: this.ending.signal });
      this.answer = { data, problem: null };
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      this.answer = { ...this.answer, problem: error };
    }
    this.tell(this.answer);
  }
}
