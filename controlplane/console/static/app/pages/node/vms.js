/** The VMs of one node. */

import { h } from "../../../vendor/ui.js";
import { place, setQuery, vmPath } from "../../core/router.js";
import { table } from "../../core/store.js";
import { grid, sorted } from "../../parts/grid.js";
import { Empty, Loading } from "../../parts/page.js";
import { MEMORY, NAME, PHASE, VCPUS } from "../../parts/vm_columns.js";

/** @import { NodeRow, VmRow } from "../../api" */

/** @type {import("../../parts/grid.js").Column<VmRow>[]} */
const COLUMNS = [
  NAME,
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

/** @param {{row: NodeRow}} props */
export function NodeVms({ row }) {
  const vms = table("vm");
  const sort = place.value.query.get("sort") ?? "name";
  const here = vms.all().filter((vm) => vm.node === row.id);
  const hidden = row.allocated.vms - here.length;
  if (vms.state.value === "loading") return h(Loading, {});
  if (!here.length) {
    return h(
      Empty,
      {},
      hidden > 0
        ? `Its ${hidden} VMs belong to other tenants. Choose "all tenants" above to see them.`
        : `No VMs on ${row.name}.`,
    );
  }
  return [
    hidden > 0 &&
      h(
        "p",
        { class: "list-counts" },
        `${hidden} more belong to other tenants, or have just migrated.`,
      ),
    h(
      "div",
      { class: "without-panel" },
      grid({
        label: `VMs of ${row.name}`,
        rows: sorted(here, COLUMNS, sort),
        live: (id) => vms.rows.get(id)?.value,
        columns: COLUMNS,
        sort,
        onSort: (next) => setQuery({ sort: next === "name" ? "" : next }),
        href: vmPath,
      }),
    ),
  ];
}
