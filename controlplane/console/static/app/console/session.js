/** Keeps a console open: connects again after a migration, a broken line or a start of the VM. */

import { signal } from "../../vendor/ui.js";
import { ApiProblem, get, isAborted, pause, segment, send } from "../core/api.js";
import { ConsoleChannel } from "./channel.js";
import { afterClose, afterProblem } from "./endings.js";

/**
 * @typedef {object} State
 * @property {"connecting" | "open" | "waiting" | "over"} phase
 * @property {string} note
 */

const RETRY_MS = [100, 500, 1000, 2000, 3000, 5000];
/** Each try leaves an audit record, so they end. */
const TRIES = 20;
/** A connection that lasted as long has worked. */
const STEADY_MS = 5000;
const LOOK_MS = 1500;
const RUNNING = ["Running", "Paused"];

/** What a user does who is back at a page. */
const SIGNS = ["pointermove", "pointerdown", "keydown", "focus"];

export class ConsoleSession {
  /**
   * @param {string} vm its id
   * @param {"vnc" | "serial"} kind
   * @param {(channel: ConsoleChannel) => void} attach gets each new connection
   */
  constructor(vm, kind, attach) {
    this.path = /** @type {const} */ (`/vms/${segment(vm)}`);
    this.kind = kind;
    this.attach = attach;
    /** @type {import("../../vendor/ui.js").Signal<State>} */
    this.state = signal(/** @type {State} */ ({ phase: "connecting", note: "" }));
    this.stopping = new AbortController();
    this.stopping.abort();
  }

  /** Connect, unless that is under way. */
  start() {
    if (!this.stopping.signal.aborted) return;
    this.stopping = new AbortController();
    void this.#hold(this.stopping.signal);
  }

  /** @param {string} [note] why, for the user */
  stop(note = "") {
    this.stopping.abort();
    this.#tell("over", note);
  }

  /** Note that the guest's end answers. */
  opened() {
    this.#tell("open", "");
  }

  /**
   * @param {State["phase"]} phase
   * @param {string} note
   */
  #tell(phase, note) {
    this.state.value = { phase, note };
  }

  /** @param {AbortSignal} stopping */
  async #hold(stopping) {
    this.#tell("connecting", "");
    try {
      for (let tries = 0; ;) {
        const began = performance.now();
        const { next, note } = await this.#connect(stopping);
        tries = performance.now() - began > STEADY_MS ? 1 : tries + 1;
        if (next === "stop" || tries >= TRIES) {
          this.stop(note);
          return;
        }
        this.#tell(next === "again" ? "connecting" : "waiting", note);
        if (next === "back") await untilBack(stopping);
        await pause(RETRY_MS[Math.min(tries, RETRY_MS.length) - 1] ?? 0, stopping);
        if (next === "wait" && (await this.#untilRuns(stopping)) > 1) tries = 0;
      }
    } catch (error) {
      if (isAborted(error)) return;
      if (!(error instanceof ApiProblem)) throw error;
      this.stop(afterProblem(error).note);
    }
  }

  /**
   * Open a connection, and return what follows its end.
   * @param {AbortSignal} stopping
   */
  async #connect(stopping) {
    try {
      const order = { kind: this.kind };
      const pass = await send("POST", `${this.path}/actions/console`, order, { signal: stopping });
      stopping.throwIfAborted();
      const channel = new ConsoleChannel(pass);
      const close = () => channel.close();
      stopping.addEventListener("abort", close);
      this.attach(channel);
      const ending = await channel.ended;
      stopping.removeEventListener("abort", close);
      stopping.throwIfAborted();
      return afterClose(ending);
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      return afterProblem(error);
    }
  }

  /**
   * Wait until the VM runs, and return how often that was asked. This document has no event stream;
   * it asks only while it waits, and while it is seen.
   * @param {AbortSignal} stopping
   */
  async #untilRuns(stopping) {
    for (let looks = 1; ; looks++) {
      if (!document.hidden && (await this.#runs(stopping))) return looks;
      await pause(LOOK_MS, stopping);
    }
  }

  /** @param {AbortSignal} stopping */
  async #runs(stopping) {
    try {
      const { status } = await get(this.path, {}, stopping);
      return RUNNING.includes(status.phase);
    } catch (error) {
      if (error instanceof ApiProblem && error.retryable) return false;
      throw error;
    }
  }
}

/**
 * Wait until the user moves the pointer over this page, presses a key or turns to it.
 * @param {AbortSignal} stopping
 */
function untilBack(stopping) {
  return new Promise((resolve, reject) => {
    const heard = new AbortController();
    const end = (/** @type {() => void} */ next) => () => {
      heard.abort();
      next();
    };
    const { signal } = heard;
    for (const name of SIGNS)
      window.addEventListener(
        name,
        end(() => resolve(undefined)),
        { signal, capture: true },
      );
    stopping.addEventListener(
      "abort",
      end(() => reject(stopping.reason)),
      { signal },
    );
  });
}
