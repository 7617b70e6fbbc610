/** The colourings of the map. Each gives a VM a class of its legend, and the same in words. */

import { ago, bytes, stateOf } from "../../../core/format.js";
import { tenantOf } from "../../../parts/events.js";
import { labelOf, split } from "./groups.js";

/** @import { Children } from "../../../../vendor/ui.js" */
/** @import { Figures, NodeRow, VmRow } from "../../../api" */
/**
 * An entry of the legend.
 * @typedef {object} Shade
 * @property {string} look a class of map.css, unique in its colouring: good, warn, bad, moving,
 *   idle, unknown, plain, level-1 to level-5, or kind-1 to kind-8
 * @property {string} label
 * @property {import("../../../parts/icon.js").IconName} [icon]
 */
/** @typedef {{shade: Shade, text: string, rank?: number}} Mark the highest ranks are listed */
/**
 * @typedef {object} Colouring
 * @property {string} title
 * @property {Shade[]} shades
 * @property {(vm: VmRow) => Mark} mark
 * @property {string} [highest] what the VMs with the highest rank are called
 */
/**
 * @typedef {{vms: VmRow[], usage: Map<string, Figures | null>,
 *   backups: Map<string, string | null>}} Readings
 */
/**
 * What all boxes, the legend and the table share.
 * @typedef {object} View
 * @property {Colouring} colouring
 * @property {(vm: VmRow) => Mark} mark
 * @property {(vm: VmRow) => boolean} isFound
 * @property {Set<string>} selected
 * @property {string} open the id of the VM in the side panel
 * @property {(vm: VmRow, selects?: boolean) => void} pick
 * @property {boolean} isSummary boxes have a tile for each colour, not for each VM
 */
/**
 * What a "What if it fails?" adds to the map.
 * @typedef {object} Scenario
 * @property {Colouring} [colouring] replaces the chosen one, with its legend and table column
 * @property {Children} [banner] stands above the legend
 * @property {(target: string) => Children} [action] for a node's name, or a label such as rack=a
 * @property {(node: NodeRow) => Children} [badge]
 */

const DAY_MS = 86_400_000;
const KINDS_MAX = 8;
const RATE_STEPS = [0.1, 1, 10, 100].map((mib) => mib * 1024 ** 2);
const RATE_LABELS = ["< 0.1", "0.1–1", "1–10", "10–100", "≥ 100"].map((mib) => `${mib} MiB/s`);

/** @type {Shade} */
const UNKNOWN = { look: "unknown", label: "Unknown" };
const NO_DATA = { shade: UNKNOWN, text: "unknown" };

/** @type {Record<string, Shade>} */
const STATES = {
  running: { look: "good", label: "Running" },
  migrating: { look: "moving", label: "Migrating", icon: "move" },
  waiting: { look: "warn", label: "Waiting or paused", icon: "wait" },
  failed: { look: "bad", label: "Failed", icon: "alert" },
  stopped: { look: "idle", label: "Stopped", icon: "stop" },
};
/** @type {Record<string, Shade>} */
const PHASES = {
  Running: STATES.running,
  Stopped: STATES.stopped,
  Arriving: STATES.migrating,
  Leaving: STATES.migrating,
  Standby: STATES.stopped,
  Migrated: STATES.stopped,
  Held: STATES.stopped,
  Crashed: STATES.failed,
  Gone: STATES.failed,
  Unknown: UNKNOWN,
};
/** @type {Record<string, string>} */
const FAULTS = { pool_stalled: "I/O stalled", nic_disconnected: "Disconnected" };

/**
 * The choices besides labels, by their word in the URL.
 * @type {Record<string, {label: string, needs?: "usage" | "backups",
 *   make: (readings: Readings) => Colouring}>}
 */
export const COLOURINGS = {
  state: { label: "State", make: byState },
  cpu: { label: "CPU", needs: "usage", make: byCpu },
  disk: {
    label: "Disk I/O",
    needs: "usage",
    make: byRate("Disk I/O", "disk_read_bytes_per_s", "disk_write_bytes_per_s"),
  },
  network: {
    label: "Network",
    needs: "usage",
    make: byRate("Network traffic", "network_receive_bytes_per_s", "network_transmit_bytes_per_s"),
  },
  backup: { label: "Backup", needs: "backups", make: byBackup },
  tenant: { label: "Tenant", make: ({ vms }) => byKind("Tenant", vms, tenantOf) },
};

/** For a page that no longer learns of changes. @type {Colouring} */
export const STALE = { title: "", shades: [UNKNOWN], mark: () => NO_DATA };

/** @param {string} key @param {VmRow[]} vms */
export function byLabel(key, vms) {
  return byKind(`Label ${key}`, vms, (vm) => labelOf(vm, key));
}

/** @returns {Colouring} */
function byState() {
  return {
    title: "State",
    shades: [...Object.values(STATES), UNKNOWN],
    mark(vm) {
      if (vm.node_off_since) return { shade: STATES.failed, text: "Node is off" };
      if (isUnseen(vm)) return { shade: UNKNOWN, text: `${vm.phase}?` };
      if (vm.migration) return { shade: STATES.migrating, text: "Migrating" };
      const fault = vm.phase !== "Stopped" && FAULTS[vm.waits?.code ?? ""];
      if (fault) return { shade: STATES.failed, text: fault };
      const text = stateOf(vm);
      return { shade: PHASES[text] ?? STATES.waiting, text };
    },
  };
}

/** Whether a VM's state is only the last one known. @param {VmRow} vm */
function isUnseen(vm) {
  return Boolean(vm.cloud_as_of || (vm.node_silent_since && vm.phase !== "Stopped"));
}

/** @param {Readings} readings */
function byCpu({ usage }) {
  return byLevel("CPU use", usage, {
    steps: [10, 25, 50, 80],
    labels: ["< 10 %", "10–25 %", "25–50 %", "50–80 %", "≥ 80 %"],
    read: (figures, vm) => figures.cpu_percent / Math.max(vm.vcpus, 1),
    format: (percent) => `${Math.round(percent)} %`,
  });
}

/** @param {string} title @param {keyof Figures} one @param {keyof Figures} other */
function byRate(title, one, other) {
  return (/** @type {Readings} */ { usage }) =>
    byLevel(title, usage, {
      steps: RATE_STEPS,
      labels: RATE_LABELS,
      read: (figures) => figures[one] + figures[other],
      format: (rate) => `${bytes(Math.round(rate))}/s`,
    });
}

/**
 * @param {string} title
 * @param {Readings["usage"]} usage
 * @param {{steps: number[], labels: string[], read: (figures: Figures, vm: VmRow) => number,
 *   format: (value: number) => string}} scale
 * @returns {Colouring}
 */
function byLevel(title, usage, { steps, labels, read, format }) {
  const levels = labels.map((label, index) => ({ look: `level-${index + 1}`, label }));
  const off = { look: "idle", label: "Not running" };
  return {
    title,
    shades: [...levels, off, UNKNOWN],
    highest: "Highest",
    mark(vm) {
      if (isUnseen(vm) || vm.node_off_since || vm.phase === "Unknown") return NO_DATA;
      if (vm.phase !== "Running") return { shade: off, text: vm.phase };
      const figures = usage.get(vm.id);
      if (!figures) return NO_DATA;
      const rank = read(figures, vm);
      const level = steps.filter((step) => rank >= step).length;
      return { shade: levels[level], text: format(rank), rank };
    },
  };
}

/** @param {Readings} readings @returns {Colouring} */
function byBackup({ backups }) {
  /** @type {Shade[]} */
  const shades = [
    { look: "good", label: "Within a day", icon: "check" },
    { look: "level-2", label: "Within a week" },
    { look: "warn", label: "Older", icon: "wait" },
    { look: "bad", label: "No backup", icon: "cross" },
    { look: "idle", label: "At a cloud", icon: "cloud" },
  ];
  const [day, week, older, none, cloud] = shades;
  const now = Date.now();
  return {
    title: "Last backup",
    shades: [...shades, UNKNOWN],
    highest: "Oldest",
    mark(vm) {
      const at = backups.get(vm.id);
      if (at === undefined) return vm.cloud ? { shade: cloud, text: "at a cloud" } : NO_DATA;
      if (at === null) return { shade: none, text: "none" };
      const rank = now - Date.parse(at);
      const shade = rank <= DAY_MS ? day : rank <= 7 * DAY_MS ? week : older;
      return { shade, text: ago(at, now), rank };
    },
  };
}

/**
 * The most frequent values get a colour each.
 * @param {string} title
 * @param {VmRow[]} vms
 * @param {(vm: VmRow) => string | undefined} read
 * @returns {Colouring}
 */
function byKind(title, vms, read) {
  const parts = split(vms, read).filter(([value]) => value !== undefined);
  const frequent = parts.toSorted((a, b) => b[1].length - a[1].length).slice(0, KINDS_MAX);
  const kinds = new Map(
    parts
      .filter((part) => frequent.includes(part))
      .map(([value], index) => [value, { look: `kind-${index + 1}`, label: value || "(empty)" }]),
  );
  const rare = { look: "plain", label: "Other values" };
  const none = { look: "idle", label: "Not set" };
  return {
    title,
    shades: [...kinds.values(), rare, none],
    mark(vm) {
      const value = read(vm);
      if (value === undefined) return { shade: none, text: "not set" };
      return { shade: kinds.get(value) ?? rare, text: value };
    },
  };
}
