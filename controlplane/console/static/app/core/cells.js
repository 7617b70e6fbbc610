/** Switches the console between the cells of a federation. */

/** @import { CellView } from "../api" */

/**
 * Show a page of another cell. The console is loaded again, since revisions, tenants and
 * permissions are all the cell's own.
 * @param {Pick<CellView, "cell_id" | "name" | "is_hub"> | undefined} cell none for the hub
 * @param {string} path
 * @param {string} [tenant]
 */
export function openCell(cell, path, tenant = "") {
  const isMember = cell && !cell.is_hub;
  sessionStorage.setItem("cell", isMember ? `${cell.cell_id} ${cell.name}` : "");
  sessionStorage.setItem("tenant", tenant);
  location.assign(path);
}
