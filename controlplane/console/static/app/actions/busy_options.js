/** The options that let busy guests migrate, for one migration or drain. */

import { h } from "../../vendor/ui.js";
import { CheckField, errorAt, TextField } from "../parts/fields.js";

/** @import { ApiProblem } from "../core/api.js" */
/** @typedef {{downtime?: string, throttles?: boolean}} BusyChoice */

/**
 * @param {{choice: BusyChoice, change: (choice: BusyChoice) => void,
 *   problem: ApiProblem | null}} props
 */
export function BusyOptions({ choice, change, problem }) {
  return h(
    "details",
    null,
    h("summary", null, "Options for busy guests"),
    h(CheckField, {
      label: "Auto-converge",
      hint: "Throttles a guest that writes memory faster than it is copied. Only under KVM.",
      checked: !!choice.throttles,
      onChange: (throttles) => change({ ...choice, throttles }),
    }),
    h(TextField, {
      label: "Maximum downtime in ms",
      hint: "50 to 10000. Leave empty for the VM's own limit. Only under KVM.",
      type: "number",
      min: 50,
      max: 10000,
      value: choice.downtime ?? "",
      error: errorAt(problem, "/max_downtime_ms"),
      onChange: (downtime) => change({ ...choice, downtime }),
    }),
  );
}

/** @param {BusyChoice} choice */
export function busyFields({ downtime, throttles }) {
  return {
    auto_converge: throttles || undefined,
    max_downtime_ms: downtime ? Number(downtime) : undefined,
  };
}

/** @param {BusyChoice} choice */
export function busyFlags({ downtime, throttles }) {
  return [
    ...(throttles ? ["--auto-converge"] : []),
    ...(downtime ? ["--max-downtime-ms", downtime] : []),
  ];
}
