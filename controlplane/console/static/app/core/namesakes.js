/** Finds the objects that an address without a tenant or a cell can mean. */

import { cell, read, tenant } from "./api.js";
import { ID } from "./router.js";
import { cellName, me, seesCell } from "./session.js";

/** @typedef {{name: string, cell: string, tenant?: string}} Namesake */
/** @typedef {{id: string, name: string, tenant: string}} Row */

const PAGE = 500;

/**
 * Return the objects that the caller may see, and the cells that may have more. Throws ApiProblem.
 * @param {{kind: string, reference: string, isOwned: boolean}} object as `objectAt` returns it
 * @param {boolean} inAllCells
 * @returns {Promise<{found: Namesake[], unknown: string[]}>}
 */
export async function findNamesakes({ kind, reference, isOwned }, inAllCells) {
  const own = me.peek()?.tenants.map(({ id }) => id) ?? [];
  const chosen = tenant.peek();
  const tenants = chosen ? [chosen] : seesCell.peek() ? ["*"] : own;
  const readRows = kind === "vms" ? readVms : readGroups;
  const lists = isOwned ? await Promise.all(tenants.map((id) => readRows(reference, id))) : [];
  /** @type {Namesake[]} */
  const found = lists.flat().map((row) => ({ ...row, cell: cellName() }));
  const isListed = kind === "vms" || kind === "nodes";
  if (!(inAllCells && isListed && (me.peek()?.is_hub || cell.id))) return { found, unknown: [] };
  const path = /** @type {"/federation/vms"} */ (`/federation/${kind}`);
  const { data } = await read(path, { query: { name: reference }, tenant: chosen || "*" });
  // The hub's index can lag, so this cell's VMs are from its own list.
  for (const row of data.items.filter((item) => !isOwned || item.cell !== cellName())) {
    found.push({ name: row.name, cell: row.cell, tenant: row.tenant_name });
  }
  const missing = data.cells.filter((part) => !part.as_of && part.cell !== cellName());
  return { found, unknown: missing.map((part) => part.cell) };
}

/** @param {string} reference @param {string} inTenant @returns {Promise<Row[]>} */
async function readVms(reference, inTenant) {
  if (ID.test(reference)) return [(await read(`/vms/${reference}`, { tenant: inTenant })).data];
  const query = { view: "row", name: reference, limit: PAGE };
  return [...(await read("/vms", { query, tenant: inTenant })).data.items];
}

/** @param {string} reference @param {string} inTenant */
async function readGroups(reference, inTenant) {
  /** @type {Row[]} */
  const rows = [];
  /** @type {string | null} */
  let cursor = null;
  do {
    /** @type {{data: import("../api").VmGroupList}} */
    const { data } = await read("/vm-groups", { query: { limit: PAGE, cursor }, tenant: inTenant });
    rows.push(...data.items.filter(({ id, name }) => [id, name].includes(reference)));
    cursor = data.next_cursor;
  } while (cursor);
  return rows;
}
