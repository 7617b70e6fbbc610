/** Shows what security groups allow, and what a change of them would cut off. */

import { h, useEffect, useRef, useState } from "../../vendor/ui.js";
import { send } from "../core/api.js";
import { libraryPath } from "./events.js";
import { Band } from "./page.js";

/** @import { CutOffView, FirewallPlan, NicPatchInput, SecurityGroupPatchInput } from "../api" */
/** @import { NicView } from "../api" */

const VMS_SHOWN_MAX = 10;

/** Describe the rules of one direction. @param {readonly string[] | null} rules null: unfiltered */
export function rulesText(rules) {
  if (!rules) return "everything (unfiltered)";
  if (rules.includes("any")) return "everything";
  return rules.join() === "ping" ? "only ping" : rules.join(", ") || "nothing";
}

/**
 * Tell whether inbound rules open no port, except for the members of the NIC's own groups.
 * @param {{allowed: readonly string[] | null, groups: readonly string[]}} nic
 */
export function isClosed({ allowed, groups }) {
  const foreign = allowed?.filter((rule) => !groups.includes(rule.split("@")[1] ?? ""));
  return foreign !== undefined && !foreign.some((rule) => /^(tcp|udp|any)/.test(rule));
}

/**
 * Return links to objects of the Networks page, separated by commas.
 * @param {string} kind
 * @param {readonly string[]} names
 */
export function links(kind, names) {
  return names.flatMap((name, index) => [
    index ? ", " : "",
    h("a", { href: libraryPath(kind, "", name) }, name),
  ]);
}

/** Closed ports are a fault only behind a floating IP. @param {{nic: NicView}} props */
export function ClosedBand({ nic: { network, groups, floating_ip } }) {
  return h(
    Band,
    { look: floating_ip ? "warn" : "info" },
    `No port of the NIC in ${network} is open to clients. Add an inbound rule to the security group `,
    links("security-group", groups),
    ", or give the NIC another group.",
  );
}

/**
 * Return the parts of a form that saves a change of rules or groups. If the change cuts off
 * traffic, the first `save` shows the plan and returns false; the second one makes the change.
 * @param {`/security-groups/${string}` | `/vms/${string}/nics/${string}`} path
 * @param {SecurityGroupPatchInput | NicPatchInput} patch
 */
export function useCutOff(path, patch) {
  const text = JSON.stringify(patch);
  const [planned, setPlanned] = useState({ text: "", cuts: /** @type {CutOffView[]} */ ([]) });
  const cuts = planned.text === text ? planned.cuts : [];
  /** @param {string} key */
  const save = async (key) => {
    if (!cuts.length) {
      const answer = await send("PATCH", path, patch, { query: { dry_run: true } });
      const plan = /** @type {FirewallPlan} */ (answer);
      setPlanned({ text, cuts: plan.cut_off });
      if (plan.cut_off.length) return false;
    }
    return send("PATCH", path, patch, { key });
  };
  const shown = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => shown.current?.scrollIntoView({ block: "nearest" }), [planned]);
  const band = h(
    Band,
    { look: "warn" },
    h("strong", null, "This change cuts off:"),
    h(
      "ul",
      null,
      cuts.map((cut) => h("li", null, cutOffText(cut))),
    ),
    exceptions(cuts).map((text) => h("div", null, text)),
  );
  const plan = cuts.length > 0 && h("div", { ref: shown }, band);
  return { save, verb: plan ? "Cut off and save" : "Save", plan };
}

/** @param {CutOffView} cut */
function cutOffText(cut) {
  const { inbound, rule, vms, vm_count, floating_ips, load_balancers, readiness_checks } = cut;
  const shown = vms.slice(0, VMS_SHOWN_MAX);
  const more = vm_count > shown.length ? ` and ${vm_count - shown.length} more` : "";
  const traffic = rule === "any" ? "all other traffic" : rule;
  return [
    `${traffic} ${inbound ? "to" : "from"} ${shown.join(", ")}${more}`,
    ...floating_ips.map((address) => `floating IP ${address}`),
    ...load_balancers.map((name) => `load balancer ${name}`),
    ...readiness_checks.map((name) => `may block the readiness check of VM group ${name}`),
  ].join("; ");
}

/** Describe the traffic that continues despite the change. @param {CutOffView[]} cuts */
function exceptions(cuts) {
  const delayed = [...new Set(cuts.flatMap((cut) => cut.delayed_vms))].join(", ");
  const surviving = [...new Set(cuts.flatMap((cut) => cut.surviving_vms))].join(", ");
  return [
    delayed &&
      `The previous rules stay in force for ${delayed} until the node applies changes again.`,
    surviving &&
      `After a live migration, open TCP connections of ${surviving} may survive. ` +
        "Close them in the guest, or shut the VM down and start it.",
  ].filter(Boolean);
}
