/** The VMs at a source, each with its verdict. The source is asked only when a person wants it. */

import { h, useEffect, useRef, useState } from "../../../vendor/ui.js";
import { ApiProblem, isAborted, read, segment } from "../../core/api.js";
import { counted, gib, mib, sentence } from "../../core/format.js";
import { setQuery } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { Ago, Band, Card, Empty, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { planCopy } from "./copy.js";
import { copyMany } from "./copy_many.js";
import { faultsInWords, unmappedNetworks } from "./networks.js";
import {
  changeDefaults,
  checkHostKey,
  identityOf,
  setPassword,
  showLine,
} from "./source_dialogs.js";
import { PhaseOfImport, powerInWords, Verdict } from "./words.js";

/** @import { ImportPlanView, ImportSourceView, ImportView } from "../../api" */
/** @import { Found } from "./copy_many.js" */

/** @param {{source: ImportSourceView}} props */
export function SourceVms({ source }) {
  const { plans, at, problem, isAsking, ask } = useVms(source);
  const top = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => top.current?.scrollIntoView({ block: "nearest" }), [!plans]);
  const close = () => setQuery({ source: "" });
  const actions = h(
    "span",
    { class: "buttons" },
    at && h("span", { class: "quiet" }, "updated ", h(Ago, { at })),
    h(Button, { busy: isAsking, onClick: ask }, "Refresh"),
    h(Button, { look: "quiet", icon: "cross", label: "Hide these VMs", onClick: close }),
  );
  return h(
    Card,
    { title: h("span", { ref: top }, `VMs on ${source.name}`), class: "source-vms", actions },
    isAsking && h(Band, { look: "info" }, `Querying ${source.name}. This can take a minute.`),
    problem && h(Failure, { source, problem, ask }),
    plans?.length === 0 && h(Empty, null, "No VMs found on this source."),
    !!plans?.length && h(VmTable, { source, plans, ask }),
  );
}

/**
 * Ask a source for its VMs: at first, with another host key, and at each `ask`.
 * @param {ImportSourceView} source
 */
function useVms(source) {
  const [round, setRound] = useState(0);
  const [answer, setAnswer] = useState({
    plans: /** @type {ImportPlanView[] | null} */ (null),
    at: "",
    problem: /** @type {ApiProblem | null} */ (null),
    isAsking: true,
  });
  useEffect(() => {
    const ending = new AbortController();
    setAnswer((before) => ({ ...before, problem: null, isAsking: true }));
    read(`/import-sources/${segment(source.id)}/vms`, { isSlow: true, signal: ending.signal }).then(
      ({ data }) => {
        const at = new Date().toISOString();
        setAnswer({ plans: data.items, at, problem: null, isAsking: false });
      },
      (error) => {
        if (isAborted(error)) return;
        if (!(error instanceof ApiProblem)) throw error;
        setAnswer((before) => ({ ...before, problem: error, isAsking: false }));
      },
    );
    return () => ending.abort();
  }, [round, source.host_key]);
  return { ...answer, ask: () => setRound((before) => before + 1) };
}

/** @param {{source: ImportSourceView, problem: ApiProblem, ask: () => void}} props */
function Failure({ source, problem, ask }) {
  const not = forbidden("import-sources:write");
  return [
    h(ProblemBand, { key: "problem", problem, title: `Cannot list the VMs on ${source.name}` }),
    may("import-sources:write") &&
      h(
        "p",
        { key: "remedies", class: "buttons" },
        source.authorized_line
          ? h(Button, { onClick: () => showLine(source) }, "Show SSH public key…")
          : h(Button, { not, onClick: () => setPassword(source, ask) }, "Set password…"),
        h(Button, { not, onClick: () => checkHostKey(source) }, `Check ${identityOf(source)}…`),
      ),
  ];
}

/** @param {{source: ImportSourceView, plans: ImportPlanView[], ask: () => void}} props */
function VmTable({ source, plans, ask }) {
  const [keys, setKeys] = useState(/** @type {string[]} */ ([]));
  const own = table("import")
    .all()
    .filter((each) => each.source === source.id);
  const records = new Map(own.map((each) => [each.key, each]));
  const found = plans.map((plan) => ({ plan, record: records.get(plan.key) }));
  const fit = found.filter(canBeCopied);
  const selected = fit.filter(({ plan }) => keys.includes(plan.key));
  const all = fit.filter(({ plan, record }) => record || !plan.template);
  const not = forbidden("imports:write");
  /** @param {Found[]} vms @param {number} leftOut */
  const copy = (vms, leftOut) => copyMany(source, vms, leftOut, () => setKeys([]));
  return [
    h(Unmapped, { key: "networks", source, found, ask }),
    h(
      "p",
      { key: "buttons", class: "buttons" },
      h(
        Button,
        {
          not: not || (selected.length ? "" : "select VMs first"),
          onClick: () => copy(selected, 0),
        },
        selected.length ? `Copy ${counted(selected.length, "VM")}…` : "Copy selected…",
      ),
      h(
        Button,
        {
          not: not || (all.length ? "" : "none of them can be copied now"),
          onClick: () => copy(all, found.length - all.length),
        },
        "Copy all…",
      ),
    ),
    h(
      Table,
      {
        key: "table",
        wraps: true,
        label: `VMs on ${source.name}`,
        titles: ["VM", "Type and state", "Size", "Readiness", "Details", ""],
      },
      found.map((vm) => {
        const { key } = vm.plan;
        return h(Row, {
          key,
          source,
          vm,
          isSelected: selected.includes(vm),
          select: (is) => setKeys(is ? [...keys, key] : keys.filter((each) => each !== key)),
        });
      }),
    ),
  ];
}

/** An import is newer than the list, whose verdict may be from before its plan. @param {Found} vm */
function canBeCopied({ plan, record }) {
  if (!record) return plan.faults.length === 0;
  return !record.vm && ["not-copied", "copied"].includes(record.phase);
}

/** @param {{source: ImportSourceView, found: Found[], ask: () => void}} props */
function Unmapped({ source, found, ask }) {
  // The source's networks are defaults for new imports only.
  const fresh = found.filter(({ record }) => !record);
  const all = [...new Set(fresh.flatMap(({ plan }) => unmappedNetworks(plan)))];
  const left = all.filter((there) => !Object.hasOwn(source.networks, there));
  if (left.length < all.length) {
    return h(Band, { look: "info" }, "The network mapping has changed. Refresh to check again.");
  }
  if (!left.length) return null;
  const not = forbidden("import-sources:write");
  const onClick = () => changeDefaults(source, left, ask);
  return h(
    Band,
    {
      look: "warn",
      actions: may("import-sources:write") && h(Button, { not, onClick }, "Map networks…"),
    },
    `Unmapped source networks: ${left.join(", ")}. Mappings chosen in a plan are saved for ` +
      "this source.",
  );
}

/**
 * @param {{source: ImportSourceView, vm: Found, isSelected: boolean,
 *   select: (isSelected: boolean) => void}} props
 */
function Row({ source, vm, isSelected, select }) {
  const { plan, record } = vm;
  const { spec, old_name: name } = plan;
  const box = h("input", {
    type: "checkbox",
    checked: isSelected,
    disabled: !canBeCopied(vm),
    onChange: (event) => select(event.currentTarget.checked),
  });
  const size = spec && [counted(spec.vcpus, "vCPU"), mib(spec.memory_mib), gib(plan.size_gib)];
  return h(
    "tr",
    null,
    h("th", { scope: "row" }, h("label", { class: "check", title: plan.key }, box, name)),
    h(
      "td",
      { class: "whole" },
      [plan.path || plan.kind, plan.template && "template", !record && powerInWords(plan.power)]
        .filter(Boolean)
        .join(", "),
    ),
    h("td", { class: "whole" }, size?.join(" · ")),
    h("td", null, record ? h(PhaseOfImport, { record }) : h(Verdict, { verdict: plan.verdict })),
    h(
      "td",
      null,
      !record && faultsInWords(plan).map((text) => h("div", null, sentence(text))),
      plan.losses.length > 0 &&
        h("div", null, `Loses ${plan.losses.map((each) => each.what).join(", ")}`),
    ),
    h(
      "td",
      { class: "row-actions" },
      h(
        Button,
        {
          not: forbidden("imports:write"),
          label: `Plan for ${name}`,
          onClick: () => planCopy(source, { key: plan.key, old_name: name }, record),
        },
        "Plan…",
      ),
    ),
  );
}
