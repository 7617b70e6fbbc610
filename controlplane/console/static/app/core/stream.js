/**
 * Follows the cluster's event stream and writes what it says into the store.
 *
 * Browsers open six connections to an address, so only one tab holds the stream; the others hear it
 * from that tab. A tab that has been hidden for five minutes leaves the stream to others.
 */

import { batch, signal } from "../../vendor/ui.js";
import {
  ApiProblem,
  address,
  answeredOnce,
  cell,
  headers,
  isAborted,
  isNewer,
  newestMoment,
  noteMoment,
  pause,
  tenant,
} from "./api.js";
import { may, me } from "./session.js";
import { reloadAll, tableOf, tables } from "./store.js";

/** @typedef {import("../api").EventView} Event */
/** @typedef {import("../api").ProgressFrameView} Progress */
/** @typedef {import("./store.js").Kind} Kind */
/**
 * @typedef {{kind: Kind, id: string, at: string, row: import("./store.js").AnyRow | null}} Change
 */
/**
 * @typedef {{id: string} & ({event: "object", data: Change} | {event: "progress", data: Progress}
 *   | {event: "resync" | "resume", data: unknown} | {event: "", data: Event | null})} Frame
 */

/** Events that pages can show without asking. */
export const EVENTS_MAX = 300;
/** The replica sends a sign every 15 s. */
const SILENCE_MS = 35_000;
/**
 * A machine that is gone refuses nothing: without an answer by then, the next try begins. A replica
 * lets a request over the account's limit wait for 5 s.
 */
const OPEN_MS = 6000;
const HIDDEN_MS = 5 * 60_000;
/** Short at their longest: a page is to be right within 3 s of its replica's return. */
const RETRY_MS = [500, 1000, 2000];

/** The state of the stream; `since` is when it began. */
export const connection = signal({
  state: /** @type {"connecting" | "live" | "lost"} */ ("connecting"),
  since: Date.now(),
});

/** When this page last heard anything from the stream. */
export const heardAt = signal(Date.now());

/** The newest events since this page was opened, newest first. */
export const events = signal(/** @type {Event[]} */ ([]));

/** How far operations are, by their id. */
export const progress = signal(/** @type {Map<string, Progress>} */ (new Map()));

/** The place from which the stream goes on. */
let position = "";

/** Follow until the returned function is called. */
export function follow() {
  const stopping = new AbortController();
  const scope = tenant.peek() === "*" ? "*" : me.peek()?.tenant;
  const channel = new BroadcastChannel(`novacron ${me.peek()?.name ?? ""} ${cell.id} ${scope}`);
  position = newestMoment();
  channel.onmessage = ({ data }) => {
    if (data.frames) take(data.frames);
    if (data.state) note(data.state);
    const { state } = connection.peek();
    if (data.asks && state !== "connecting") channel.postMessage({ state });
  };
  // The tab that holds the stream tells its state only when that changes.
  channel.postMessage({ asks: true });
  /** @param {"connecting" | "live" | "lost"} state */
  const tell = (state) => {
    note(state);
    channel.postMessage({ state });
  };
  void holdWhileSeen(stopping.signal, channel.name, (signal) =>
    holdStream(signal, tell, (frames) => {
      channel.postMessage({ frames });
      take(frames);
    }),
  );
  return () => {
    stopping.abort();
    channel.close();
    note("connecting");
  };
}

/** @param {"connecting" | "live" | "lost"} state */
function note(state) {
  heardAt.value = Date.now();
  if (connection.peek().state !== state) connection.value = { state, since: Date.now() };
}

/**
 * Do `work` in one tab at a time, and in none that has been hidden for long.
 * @param {AbortSignal} stopping
 * @param {string} name
 * @param {(signal: AbortSignal) => Promise<void>} work
 */
async function holdWhileSeen(stopping, name, work) {
  while (!stopping.aborted) {
    await untilSeen(stopping);
    const turn = new AbortController();
    const end = () => turn.abort();
    stopping.addEventListener("abort", end);
    const stopWatching = whenLongHidden(end);
    try {
      await navigator.locks.request(name, { signal: turn.signal }, () => work(turn.signal));
    } catch (error) {
      if (!isAborted(error)) throw error;
    } finally {
      stopWatching();
      stopping.removeEventListener("abort", end);
    }
  }
}

/** @param {AbortSignal} stopping */
function untilSeen(stopping) {
  return new Promise((resolve) => {
    const look = () => {
      if (document.hidden && !stopping.aborted) return;
      document.removeEventListener("visibilitychange", look);
      resolve(undefined);
    };
    document.addEventListener("visibilitychange", look);
    stopping.addEventListener("abort", look);
    look();
  });
}

/** @param {() => void} call */
function whenLongHidden(call) {
  let timer = 0;
  const look = () => {
    clearTimeout(timer);
    if (document.hidden) timer = window.setTimeout(call, HIDDEN_MS);
  };
  document.addEventListener("visibilitychange", look);
  look();
  return () => {
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", look);
  };
}

/**
 * Keep the stream open, and open it again after each end.
 * @param {AbortSignal} signal
 * @param {(state: "connecting" | "live" | "lost") => void} tell
 * @param {(frames: Frame[]) => void} handle
 */
async function holdStream(signal, tell, handle) {
  for (let failures = 0; !signal.aborted;) {
    try {
      await readStream(signal, handle, () => {
        failures = 0;
        tell("live");
      });
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiProblem && error.overLimitMs) {
        tell("connecting");
        await pause(error.overLimitMs, signal).catch(() => {});
        continue;
      }
      if (!(error instanceof ApiProblem) && !isAborted(error)) console.warn("the stream:", error);
    }
    if (signal.aborted) return;
    if (failures > 0) tell("lost");
    const wait = RETRY_MS[Math.min(failures++, RETRY_MS.length - 1)] ?? 0;
    // Tabs of many people must not all come back in the same moment.
    await pause(failures === 1 ? 100 : wait * (0.5 + Math.random() / 2), signal).catch(() => {});
  }
}

/**
 * Read the stream until its end.
 * @param {AbortSignal} signal
 * @param {(frames: Frame[]) => void} handle
 * @param {() => void} opened
 */
async function readStream(signal, handle, opened) {
  const silence = new AbortController();
  const end = () => silence.abort();
  signal.addEventListener("abort", end);
  let timer = window.setTimeout(end, OPEN_MS);
  try {
    const kinds = Object.values(tables).filter(
      (each) => each.isAllowed && !each.source.isUnstreamed,
    );
    const query = {
      objects: kinds.map((each) => each.kind),
      progress: may("operations:read"),
      since: position,
    };
    const response = await answeredOnce(address("/events", query), {
      headers: { ...headers(), Accept: "text/event-stream" },
      signal: silence.signal,
    });
    clearTimeout(timer);
    timer = window.setTimeout(end, SILENCE_MS);
    opened();
    const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
    const decoder = new TextDecoder();
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      timer = window.setTimeout(end, SILENCE_MS);
      const parts = (rest + decoder.decode(value, { stream: true })).split("\n\n");
      rest = parts.pop() ?? "";
      handle(parts.map(parseFrame));
    }
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", end);
  }
}

/**
 * @param {string} text
 * @returns {Frame}
 */
export function parseFrame(text) {
  let [event, id, data] = ["", "", "null"];
  for (const line of text.split("\n")) {
    if (line.startsWith("data: ")) data = line.slice(6);
    else if (line.startsWith("id: ")) id = line.slice(4);
    else if (line.startsWith("event: ")) event = line.slice(7);
  }
  return /** @type {Frame} */ ({ event, id, data: JSON.parse(data) });
}

/** @param {Frame[]} frames */
function take(frames) {
  batch(() => {
    heardAt.value = Date.now();
    /** @type {Event[]} */
    const news = [];
    /** @type {Progress[]} */
    const moves = [];
    for (const frame of frames) {
      if (frame.event === "object") takeObject(frame.data);
      else if (frame.event === "progress") moves.push(frame.data);
      else if (frame.event === "resync") void reloadAll();
      else if (frame.event === "" && frame.data) news.push(frame.data);
      if (frame.id) position = frame.id;
    }
    for (const kind of new Set(news.map((each) => each.object_kind))) {
      if (tableOf(kind)?.source.isUnstreamed) void tableOf(kind)?.refresh();
    }
    if (news.length) events.value = [...news.reverse(), ...events.peek()].slice(0, EVENTS_MAX);
    if (moves.length) noteProgress(moves);
  });
}

/** @param {Change} change */
function takeObject(change) {
  const found = tableOf(change.kind);
  if (!found) return;
  found.put(change.id, change.row, change.at);
  found.trim();
  if (isNewer(change.at, newestMoment())) noteMoment(change.at);
}

/** @param {Progress[]} moves */
function noteProgress(moves) {
  const open = new Map(progress.peek());
  for (const each of moves) open.set(each.operation, each);
  for (const id of open.keys()) {
    const operation = tables.operation.rows.get(id)?.peek();
    if (operation && isEnded(operation)) open.delete(id);
  }
  progress.value = open;
}

/** @param {{state: string}} operation */
export function isEnded(operation) {
  return ["succeeded", "failed", "cancelled"].includes(operation.state);
}
