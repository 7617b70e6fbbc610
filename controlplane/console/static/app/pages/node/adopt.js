/** The libvirt domains of a node that NovaCron did not create: adopt, manage and release them. */

import { h, useState } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { counted, mib } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { ask } from "../../parts/overlay.js";
import { Card, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";

/** @import { ForeignDomainView, NodeRow, NodeView, VmRow } from "../../api" */

/** @param {{row: NodeRow, node: NodeView}} props */
export function Adopt({ row, node }) {
  const adopted = table("vm")
    .all()
    .filter((vm) => vm.node === row.id && vm.adoption);
  const { data, problem, reload } = useRead(`/nodes/${row.id}/foreign-domains`, [
    node.foreign_domains.join("\n"),
    adopted.length,
  ]);
  return [
    h(
      Card,
      { title: "Unmanaged libvirt domains" },
      h(
        "p",
        { class: "quiet" },
        "These VMs were created outside NovaCron and are not touched until you adopt them. " +
          "Adoption does not interrupt the guest.",
      ),
      h(ProblemBand, { problem, retry: reload }),
      !data && !problem && h(Loading, { rows: 2 }),
      data && h(Domains, { row, domains: data.items, reload }),
    ),
    adopted.length > 0 &&
      h(Card, { title: "Adopted from this node" }, h(Adopted, { vms: adopted })),
  ];
}

/** @param {{row: NodeRow, domains: ForeignDomainView[], reload: () => void}} props */
function Domains({ row, domains, reload }) {
  const [chosen, setChosen] = useState(/** @type {Set<string>} */ (new Set()));
  if (!domains.length) return h("p", null, "No unmanaged domains.");
  const free = domains.filter((each) => !each.refused);
  const picked = free.filter((each) => chosen.has(each.uuid));
  const not =
    forbidden("nodes:write") ||
    forbidden("vms:write") ||
    (picked.length ? "" : "select domains first");
  /** @param {boolean} manage */
  const adopt = async (manage) => {
    for (const domain of picked) {
      const order = { domain: domain.uuid, manage };
      const done = await attempt(`Adopt ${domain.name}`, () =>
        send("POST", `/nodes/${row.id}/actions/adopt`, order, { key: newKey() }),
      );
      if (!done) break;
    }
    setChosen(new Set());
    reload();
  };
  /** @param {string} uuid */
  const toggle = (uuid) => {
    const next = new Set(chosen);
    if (!next.delete(uuid)) next.add(uuid);
    setChosen(next);
  };
  const areAll = free.length > 0 && picked.length === free.length;
  const all = h("input", {
    type: "checkbox",
    "aria-label": "Select all",
    checked: areAll,
    disabled: !free.length,
    onChange: () => setChosen(new Set(areAll ? [] : free.map((each) => each.uuid))),
  });
  return [
    h(
      Table,
      { titles: [all, "Domain", "State", "Size", "Notes"], label: "Domains" },
      domains.map((each) =>
        h(Domain, { key: each.uuid, domain: each, isChosen: chosen.has(each.uuid), toggle }),
      ),
    ),
    h(
      "p",
      { class: "buttons" },
      h(Button, { look: "primary", not, onClick: () => adopt(true) }, "Adopt and manage"),
      h(Button, { not, onClick: () => adopt(false) }, "Watch only"),
    ),
    h(
      "p",
      { class: "quiet" },
      "NovaCron starts, restarts and migrates managed VMs, so stop using virsh for that. " +
        "Watched VMs are read-only, and their memory counts as allocated.",
    ),
  ];
}

/** @param {{domain: ForeignDomainView, isChosen: boolean, toggle: (uuid: string) => void}} props */
function Domain({ domain, isChosen, toggle }) {
  const { name, uuid, spec, refused, ties, notes, no_backup: unsaved = [] } = domain;
  return h(
    "tr",
    null,
    h(
      "td",
      null,
      h("input", {
        type: "checkbox",
        "aria-label": `Select ${name}`,
        checked: isChosen,
        disabled: Boolean(refused),
        onChange: () => toggle(uuid),
      }),
    ),
    h("td", null, name),
    h("td", null, domain.power.replace("_", " ")),
    h("td", null, spec ? `${spec.vcpus} vCPU · ${mib(spec.memory_mib)}` : "–"),
    h(
      "td",
      null,
      refused && [h(Badge, { look: "bad", icon: "cross" }, "Cannot be adopted"), ` ${refused}`],
      !refused &&
        !ties.length &&
        h(Badge, { look: "good", icon: "check" }, "Can be managed and migrated"),
      !refused &&
        ties.length > 0 && [
          h(Badge, { look: "warn", icon: "lock" }, "Can be managed, but stays on this node"),
          h(
            "ul",
            null,
            ties.map((tie) => h("li", null, tie)),
          ),
        ],
      !refused &&
        unsaved.length > 0 &&
        h("div", null, `Cannot be backed up: ${unsaved.join("; ")}`),
      notes.map((note) => h("div", { class: "quiet" }, note)),
    ),
  );
}

/** @param {{vms: VmRow[]}} props */
function Adopted({ vms }) {
  const not = forbidden("nodes:write") || forbidden("vms:write");
  return [
    h(
      Table,
      { titles: ["VM", "Mode", ""], label: "Adopted VMs" },
      vms.map((vm) =>
        h(
          "tr",
          { key: vm.id },
          h("td", null, h("a", { href: vmPath(vm) }, vm.name)),
          h("td", null, vm.adoption === "watched" ? "watched (read-only)" : "managed"),
          h(
            "td",
            null,
            h(
              "div",
              { class: "buttons" },
              vm.adoption === "watched" && h(Button, { not, onClick: () => manage(vm) }, "Manage"),
              h(Button, { not, onClick: () => release([vm]) }, "Release…"),
            ),
          ),
        ),
      ),
    ),
    vms.length > 1 &&
      h("p", { class: "buttons" }, h(Button, { not, onClick: () => release(vms) }, "Release all…")),
  ];
}

/** @param {VmRow} vm */
function manage(vm) {
  const key = newKey();
  return attempt(`Manage ${vm.name}`, () =>
    send("POST", `/vms/${segment(vm.id)}/actions/manage`, undefined, { key }),
  );
}

/** @param {VmRow[]} vms */
function release(vms) {
  const key = newKey();
  ask({
    title: vms.length === 1 ? `Release ${vms[0].name}?` : `Release ${counted(vms.length, "VM")}?`,
    text:
      "NovaCron no longer lists, restarts or migrates released VMs. Their libvirt domains keep " +
      "running unchanged.",
    names: vms.length > 1 ? vms.map((vm) => vm.name) : [],
    verb: "Release",
    run: async () => {
      for (const vm of vms) {
        await send("POST", `/vms/${segment(vm.id)}/actions/release`, undefined, {
          key: `${key}-${vm.id}`,
        });
      }
    },
  });
}
