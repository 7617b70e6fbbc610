/** Columns of the VM list that change without an event: CPU use, uptime and last backup. */

import { h, signal, useEffect } from "../../../vendor/ui.js";
import { ApiProblem, get, isAborted, pause } from "../../core/api.js";
import { slowNow } from "../../core/clock.js";
import { duration } from "../../core/format.js";
import { may } from "../../core/session.js";
import { Ago } from "../../parts/page.js";

/** @import { UsageList, VmRow } from "../../api" */
/** @typedef {import("../../parts/grid.js").Column<VmRow>} Column */

const PAGE_SIZE = 500;
const POLL_MS = 15_000;
/** Large clusters are polled less often: at most one page every two seconds, on average. */
const POLL_MS_PER_VM = 4;

/** Percent of one CPU, by VM id. VMs that are missing from these maps are unknown. */
const cpuPercent = signal(/** @type {Map<string, number | undefined>} */ (new Map()));
/** Null for a VM without a good backup. */
const lastBackups = signal(/** @type {Map<string, string | null>} */ (new Map()));

/** @type {Column} */
export const CPU_USE = {
  id: "cpu",
  title: "CPU use",
  from: 680,
  width: "66px",
  right: true,
  order: (vm) => cpuUse(vm) ?? -1,
  cell(vm) {
    const percent = cpuUse(vm);
    return percent === undefined
      ? missing(vm.phase === "Running" && !vm.cloud)
      : `${Math.round(percent)} %`;
  },
};

/** @type {Column} */
export const UPTIME = {
  id: "uptime",
  title: "Uptime",
  from: 780,
  width: "62px",
  right: true,
  order: (vm) => uptimeS(vm) ?? -1,
  cell(vm) {
    const seconds = uptimeS(vm);
    if (seconds === undefined) return missing(vm.phase === "Running");
    return seconds < 60 ? "< 1 min" : duration(seconds);
  },
};

/** @type {Column} */
export const LAST_BACKUP = {
  id: "backup",
  title: "Last backup",
  from: 900,
  width: "98px",
  right: true,
  order: (vm) => Date.parse(lastBackups.value.get(vm.id) ?? "") || 0,
  cell(vm) {
    const at = lastBackups.value.get(vm.id);
    if (at === undefined) return missing(!vm.cloud);
    return at ? h(Ago, { at }) : h("span", { class: "quiet" }, "none");
  },
};

/** Poll the data of those columns that are enabled. @param {Column[]} columns */
export function useColumnData(columns) {
  usePolled(cpuPercent, readCpu, columns.includes(CPU_USE) && may("metrics:read"));
  usePolled(lastBackups, readBackups, columns.includes(LAST_BACKUP));
}

/** Return the use of all its vCPUs in percent. @param {VmRow} vm */
function cpuUse(vm) {
  const percent = cpuPercent.value.get(vm.id);
  if (percent === undefined || vm.phase !== "Running") return undefined;
  return percent / Math.max(vm.vcpus, 1);
}

/** @param {VmRow} vm */
function uptimeS(vm) {
  if (!vm.started_at || vm.node_silent_since || vm.node_off_since) return undefined;
  return Math.max(slowNow.value - Date.parse(vm.started_at), 0) / 1000;
}

/** @param {boolean} isUnknown otherwise the value does not apply */
function missing(isUnknown) {
  return h("span", { class: "quiet" }, isUnknown ? "unknown" : "–");
}

/** @param {AbortSignal} stop */
async function readCpu(stop) {
  /** @type {typeof cpuPercent.value} */
  const percents = new Map();
  /** @type {string | null} */
  let cursor = null;
  do {
    /** @type {UsageList} */
    const page = await get("/metrics", { limit: PAGE_SIZE, cursor }, stop);
    for (const { object, latest } of page.items) percents.set(object, latest?.cpu_percent);
    cursor = page.next_cursor;
  } while (cursor);
  return percents;
}

/** @param {AbortSignal} stop */
async function readBackups(stop) {
  return new Map(Object.entries((await get("/last-backups", {}, stop)).vms));
}

/**
 * Keep a map current while the page is visible. A failed read empties it: old values would mislead.
 * @template Value
 * @param {import("../../../vendor/ui.js").Signal<Map<string, Value>>} values
 * @param {(stop: AbortSignal) => Promise<Map<string, Value>>} read
 * @param {boolean} isEnabled
 */
function usePolled(values, read, isEnabled) {
  useEffect(() => {
    if (!isEnabled) return undefined;
    const stop = new AbortController();
    const poll = async () => {
      while (!stop.signal.aborted) {
        values.value = await read(stop.signal).catch((error) => {
          if (error instanceof ApiProblem) return new Map();
          throw error;
        });
        const waitMs = Math.max(POLL_MS, values.peek().size * POLL_MS_PER_VM);
        await pause(waitMs, stop.signal);
        // A hidden page gets no animation frames.
        await new Promise(requestAnimationFrame);
      }
    };
    poll().catch((error) => {
      if (!isAborted(error)) throw error;
    });
    return () => {
      stop.abort();
      values.value = new Map();
    };
  }, [isEnabled]);
}
