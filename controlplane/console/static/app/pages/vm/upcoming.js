/** Shows what will happen to a VM without a request. */

import { h } from "../../../vendor/ui.js";
import { slowNow } from "../../core/clock.js";
import { fullTime, minute } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { table } from "../../core/store.js";
import { Band } from "../../parts/page.js";

/** Planned actions also come and go with time alone. */
const MINUTE_MS = 60_000;

/** @param {{row: import("../../api").VmRow}} props */
export function Upcoming({ row }) {
  const group = row.vm_group && table("vm-group").find(row.vm_group);
  const inputs = [row, group, Math.floor(slowNow.value / MINUTE_MS)];
  const actions = useRead(`/vms/${row.id}/upcoming`, inputs).data?.items ?? [];
  const lines = actions.map(({ at, action, by }, index) =>
    h(
      "div",
      null,
      h("strong", null, index ? "Then" : "Next"),
      at && [", ", h("time", { dateTime: at, title: fullTime(at) }, minute(at))],
      `: ${action}`,
      h("span", { class: "quiet" }, ` · ${by}`),
    ),
  );
  return lines.length ? h(Band, { look: "info" }, lines) : null;
}
