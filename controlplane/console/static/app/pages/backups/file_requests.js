/** Requests for a backup's files. Each is audited and keeps a helper alive, so nothing polls. */

import { h, useEffect, useRef, useState } from "../../../vendor/ui.js";
import { ApiProblem, isAborted, pause, read, segment, tenant } from "../../core/api.js";
import { tenantOf } from "../../parts/events.js";
import { Band, ProblemBand } from "../../parts/page.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { Query } from "../../core/api.js" */
/** @import { BackupView } from "../../api" */

/** Longer than a node may take to start a helper. */
const START_LIMIT_MS = 360_000;
/** As in the SDK: a file system's first request waits for the replay of its journal. */
const SLOW = { isSlow: true, slowLimitMs: 330_000 };

/** @param {BackupView} backup */
export const ownerOf = (backup) => (tenant.value === "*" ? tenantOf(backup) : tenant.value);

/** @param {BackupView} backup @param {Query} query @param {AbortSignal} signal */
export async function listFiles(backup, query, signal) {
  const options = { query, tenant: ownerOf(backup), ...SLOW, signal };
  for (const end = performance.now() + START_LIMIT_MS; ; await pause(1000, signal)) {
    try {
      return (await read(`/backups/${segment(backup.id)}/files`, options)).data;
    } catch (error) {
      const isStarting = error instanceof ApiProblem && error.code === "helper_starting";
      if (!isStarting || performance.now() > end) throw error;
    }
  }
}

/** Runs work that ends with its component or by `stop`. `status` shows its delay or failure. */
export function useWork() {
  const ending = useRef(new AbortController());
  const [status, setStatus] = useState(/** @type {Children} */ (null));
  const stop = () => {
    ending.current.abort();
    ending.current = new AbortController();
  };
  useEffect(() => stop, []);
  /** @param {string} title of a failure @param {(signal: AbortSignal) => Promise<void>} work */
  const run = async (title, work) => {
    const text = "Waiting for the helper guest that reads the backup. Its start can take a minute.";
    // The API holds a request back while its helper starts, so the delay is the first sign.
    const timer = setTimeout(() => setStatus(h(Band, { look: "info" }, text)), 500);
    setStatus(null);
    const problem = await work(ending.current.signal).catch((error) => !isAborted(error) && error);
    clearTimeout(timer);
    const retry = () => run(title, work);
    setStatus(problem ? h(ProblemBand, { title, problem, retry, isVerbatim: true }) : null);
  };
  return { run, stop, status, clear: () => setStatus(null) };
}
