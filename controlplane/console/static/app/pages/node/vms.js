/** The VMs of one node. */

import { h } from "../../../vendor/ui.js";
import { slowNow } from "../../core/clock.js";
import { counted } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { place, setQuery, vmPath } from "../../core/router.js";
import { me } from "../../core/session.js";
import { table } from "../../core/store.js";
import { isWiderThanTenant } from "../../parts/events.js";
import { grid, sorted } from "../../parts/grid.js";
import { Empty, Loading } from "../../parts/page.js";
import { MEMORY, NAME, PHASE, VCPUS } from "../../parts/vm_columns.js";
import { AnyVmLink } from "../../parts/vm_links.js";

/** @import { NodeRow, VmRow, VmRowList } from "../../api" */

/** One page of a list; the tab says how many VMs it lacks. */
const ROWS_MAX = 1000;

/** @type {import("../../parts/grid.js").Column<VmRow>[]} */
const COLUMNS = [
  { ...NAME, cell: (vm) => h(AnyVmLink, { vm }) },
  PHASE,
  {
    id: "waits",
    title: "Details",
    width: "minmax(120px, 3fr)",
    cell: (vm) =>
      vm.waits && h("span", { class: "why", title: vm.waits.message }, vm.waits.message),
  },
  VCPUS,
  MEMORY,
];

/**
 * Return a node's VMs. Those of other tenants are polled: the event stream has only the chosen one.
 * @param {Pick<NodeRow, "id" | "allocated">} node
 */
export function useNodeVms(node) {
  const isWider = isWiderThanTenant();
  const { data } = useRead(isWider ? "/vms" : null, [node, slowNow.value], {
    query: { view: "row", node: node.id, limit: ROWS_MAX },
    tenant: "*",
  });
  const rows = /** @type {VmRowList | undefined} */ (data)?.items ?? [];
  const foreign = rows.filter((vm) => vm.tenant !== me.value?.tenant);
  return [...table("vm").all(), ...foreign].filter((vm) => vm.node === node.id);
}

/** @param {{row: NodeRow}} props */
export function NodeVms({ row }) {
  const vms = table("vm");
  const sort = place.value.query.get("sort") ?? "name";
  const here = useNodeVms(row);
  const hidden = row.allocated.vms - here.length;
  if (vms.state.value === "loading") return h(Loading, {});
  if (!here.length) {
    return h(
      Empty,
      {},
      hidden > 0
        ? `Other tenants have ${counted(hidden, "VM")} here. Choose "all tenants" above.`
        : `No VMs on ${row.name}.`,
    );
  }
  return [
    hidden > 0 &&
      h(
        "p",
        { class: "list-counts" },
        `Not shown: ${counted(hidden, "VM")} of other tenants, or just migrated.`,
      ),
    h(
      "div",
      { class: "without-panel" },
      grid({
        label: `VMs of ${row.name}`,
        rows: sorted(here, COLUMNS, sort),
        live: (id) => vms.rows.get(id)?.value ?? here.find((vm) => vm.id === id),
        columns: COLUMNS,
        sort,
        onSort: (next) => setQuery({ sort: next === "name" ? "" : next }),
        href: vmPath,
      }),
    ),
  ];
}
