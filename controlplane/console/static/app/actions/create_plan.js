/** Shows where a new VM would go, what it would have, and the command that makes it. */

import { h } from "../../vendor/ui.js";
import { monthName } from "../core/calendar.js";
import { counted, gib, mib, sentence } from "../core/format.js";
import { cloudMoney, money, NOT_INCLUDED } from "../core/money.js";
import { scopedCommand } from "../core/session.js";
import { Copy } from "../parts/button.js";
import { Icon } from "../parts/icon.js";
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
  const isAtCloud = planned?.clouds?.some((offer) => offer.chosen);
  return h(
    "aside",
    { class: `create-plan ${isOld ? "old" : ""}`, "aria-label": "Plan" },
    h("h3", null, "Placement preview"),
    answer.plan?.notes.map((note) => h(Band, { look: "warn" }, sentence(note))),
    planned && !isAtCloud && h(Whereabouts, { planned, names }),
    isAtCloud && planned?.notes.map((note) => h("p", null, sentence(note))),
    !planned && answer.problem && h("p", { class: "quiet" }, "Correct the form first."),
    !planned && !answer.problem && order && h(Loading, { rows: 3 }),
    planned?.made_as && h(MadeAs, { made: planned.made_as }),
    planned?.price && !isAtCloud && h(Price, { price: planned.price, count: names.length }),
    planned?.clouds?.length ? h(Comparison, { planned, isAtCloud }) : null,
    order && h(Command, { order, names }),
  );
}

/** @param {{planned: PlannedVm, names: string[]}} props */
function Whereabouts({ planned, names }) {
  const { placement } = planned;
  if (!placement)
    return h("p", null, "The VM is created stopped. A node is selected at its first start.");
  return [
    !placement.node &&
      h(
        Band,
        { key: "waits", look: "warn" },
        "No node can run this VM now. If you create it, it stays pending until a node can.",
      ),
    placement.node &&
      !placement.candidates.length &&
      h("p", { key: "fits", class: "good" }, "There is enough capacity."),
    h(Candidates, { key: "candidates", placement }),
    names.length > 1 &&
      placement.node &&
      h(
        "p",
        { key: "more", class: "quiet" },
        "This preview is for the first VM. Each VM is placed separately.",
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
    h("h3", { key: "title" }, "Configuration"),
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
    h("h3", { key: "title" }, count > 1 ? "Monthly cost per VM" : "Monthly cost"),
    h(
      "p",
      { key: "price" },
      h("strong", null, money(running, currency)),
      ` if always running, ${money(stopped, currency)} if stopped.`,
    ),
    h(
      "p",
      { key: "list", class: "quiet" },
      `For all of ${monthName(price.month)}, based on price list ${price.price_list}.`,
      unpriced.length > 0 && ` It has no price for ${unpriced.join(", ")}.`,
    ),
  ];
}

/** @param {{planned: PlannedVm, isAtCloud?: boolean}} props */
function Comparison({ planned, isAtCloud }) {
  const { placement, price, clouds } = planned;
  const fits = placement ? !!placement.node : !isAtCloud;
  /** @param {string} name @param {string} cost @param {string[]} reasons */
  const line = (name, cost, reasons) =>
    h(
      "li",
      { class: reasons.length ? "" : "fits" },
      h(Icon, reasons.length ? { name: "cross", label: "no" } : { name: "check", label: "fits" }),
      h("strong", null, name),
      cost,
      reasons.length > 0 && h("span", { class: "reasons" }, reasons.join("; ")),
    );
  return [
    h("h3", null, "Monthly cost by location, if running"),
    h(
      "ul",
      { class: "candidates" },
      line("Own nodes", money(price?.running, price?.currency), fits ? [] : ["no node fits"]),
      clouds.map(({ cloud, type, price: there, available, reasons }) => {
        const left = `${money(available)} of the limit is left`;
        const cost = there && `${cloudMoney(there.running, there.currency)} as ${type}; ${left}`;
        return line(cloud, cost ?? "", reasons);
      }),
    ),
    h("p", { class: "quiet" }, NOT_INCLUDED),
  ];
}

/** @param {{order: VmOrderInput, names: string[]}} props */
function Command({ order, names }) {
  const text = scopedCommand(commandOf(order, names));
  return [
    h("h3", { key: "title" }, "Equivalent command"),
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
        "The command reads cloud-init data from files, since it may contain secrets.",
      ),
    order.spec?.container?.env &&
      h("p", { key: "env", class: "quiet" }, "The command reads variables from your environment."),
  ];
}
