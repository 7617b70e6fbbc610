/** Shows where a new VM would go, what it would have, and the command that makes it. */

import { h } from "../../vendor/ui.js";
import { monthName } from "../core/calendar.js";
import { counted, gib, mib } from "../core/format.js";
import { money } from "../core/money.js";
import { Copy } from "../parts/button.js";
import { Band, Loading } from "../parts/page.js";
import { commandOf } from "./create_command.js";
import { Candidates } from "./plan.js";

/** @import { MonthPriceView, PlannedSpec, PlannedVm, VmOrderInput } from "../api" */

/**
 * @param {{answer: import("./plan.js").Answer, order: VmOrderInput | null, names: string[]}} props
 */
export function CreatePlan({ answer, order, names }) {
  const planned = answer.plan?.vms[0];
  const isOld = answer.isOld || answer.problem !== null;
  return h(
    "aside",
    { class: `create-plan ${isOld ? "old" : ""}`, "aria-label": "Plan" },
    h("h3", null, "Where it would go"),
    planned && h(Whereabouts, { planned, names }),
    !planned && answer.problem && h("p", { class: "quiet" }, "Correct the form first."),
    !planned && !answer.problem && order && h(Loading, { rows: 3 }),
    planned?.made_as && h(MadeAs, { made: planned.made_as }),
    planned?.price && h(Price, { price: planned.price, count: names.length }),
    order && h(Command, { order, names }),
  );
}

/** @param {{planned: PlannedVm, names: string[]}} props */
function Whereabouts({ planned, names }) {
  const { placement } = planned;
  if (!placement)
    return h("p", null, "It is created stopped, and gets its node when it is started.");
  return [
    !placement.node &&
      h(
        Band,
        { key: "waits", look: "warn" },
        "No node can take it now. Create it all the same: it will wait, and start once one can.",
      ),
    placement.node &&
      !placement.candidates.length &&
      h("p", { key: "fits", class: "good" }, "There is room for it."),
    h(Candidates, { key: "candidates", placement }),
    names.length > 1 &&
      placement.node &&
      h(
        "p",
        { key: "more", class: "quiet" },
        "This is for the first. Each further one gets the best node then.",
      ),
  ];
}

/** @param {{made: PlannedSpec}} props */
function MadeAs({ made }) {
  const { spec, flavor, labels } = made;
  const disks = spec.disks.map((disk) => {
    const from = disk.source ? ` from ${disk.source.image}` : "";
    const pool = disk.pool === "default" ? "" : ` in ${disk.pool}`;
    return `${disk.name} ${gib(disk.size_gib)}${from}${pool}`;
  });
  const networks = spec.nics.map((nic) => nic.network);
  const lines = [
    `${spec.vcpus} vCPU · ${mib(spec.memory_mib)}${flavor ? ` (${flavor})` : ""}`,
    disks.length ? `${counted(disks.length, "disk")}: ${disks.join(", ")}` : "no disk",
    networks.length ? `${counted(networks.length, "NIC")}: ${networks.join(", ")}` : "no network",
    Object.entries(labels)
      .map(([key, value]) => `${key}=${value}`)
      .join(" "),
  ];
  return [
    h("h3", { key: "title" }, "As made"),
    h(
      "ul",
      { key: "lines", class: "made-as" },
      lines.filter(Boolean).map((line) => h("li", null, line)),
    ),
  ];
}

/** @param {{price: MonthPriceView, count: number}} props */
function Price({ price, count }) {
  const { running, stopped, currency, unpriced } = price;
  return [
    h(
      "h3",
      { key: "title" },
      count > 1 ? "What each costs in a month" : "What it costs in a month",
    ),
    h(
      "p",
      { key: "price" },
      h("strong", null, money(running, currency)),
      ` if it always runs, ${money(stopped, currency)} if it is off.`,
    ),
    h(
      "p",
      { key: "list", class: "quiet" },
      `For all of ${monthName(price.month)}, by the price list ${price.price_list}.`,
      unpriced.length > 0 && ` It has no price for ${unpriced.join(", ")}.`,
    ),
  ];
}

/** @param {{order: VmOrderInput, names: string[]}} props */
function Command({ order, names }) {
  const text = commandOf(order, names);
  return [
    h("h3", { key: "title" }, "The command that does the same"),
    h(
      "div",
      { key: "text", class: "command-text" },
      h("code", null, text),
      h(Copy, { text, label: "Copy as command" }),
    ),
    order.cloud_init &&
      h(
        "p",
        { key: "note", class: "quiet" },
        "It reads the data for cloud-init from files, since they may hold secrets.",
      ),
  ];
}
