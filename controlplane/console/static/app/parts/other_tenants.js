/** Finds VMs in the tenants that the caller may see beside the chosen one. */

import { useEffect, useState } from "../../vendor/ui.js";
import { ApiProblem, isAborted, pause, read, tenant } from "../core/api.js";
import { me, seesCell } from "../core/session.js";

/** @import { VmRow, VmRowList } from "../api" */

/** One page of a list. Beyond it, a VM is found by its whole name. */
const ROWS_MAX = 1000;
/** A name that is being typed is looked up after this pause. */
const TYPING_MS = 200;
const ID = /^vm-[a-z0-9]{20,}$/;
const NAME = /^[a-z0-9][\w.-]*$/i;

/**
 * Return the VMs of the other tenants that have a name or an id.
 * @param {string | null} name null for the first VMs, whatever their names
 */
export function useVmsOfOtherTenants(name) {
  const [found, setFound] = useState({ name, rows: /** @type {VmRow[]} */ ([]) });
  useEffect(() => {
    if (name !== null && !NAME.test(name)) return undefined;
    const ending = new AbortController();
    readRows(name, ending.signal).then(
      (rows) => setFound({ name, rows }),
      (error) => {
        // The page says when the replica does not answer.
        if (!(error instanceof ApiProblem) && !isAborted(error)) throw error;
      },
    );
    return () => ending.abort();
  }, [name]);
  return found.name === name ? found.rows : [];
}

/** @param {string | null} name @param {AbortSignal} signal */
async function readRows(name, signal) {
  const person = me.peek();
  if (!person || tenant.peek() === "*") return [];
  if (name !== null) await pause(TYPING_MS, signal);
  const own = person.tenants.map(({ id }) => id).filter((id) => id !== person.tenant);
  const isId = name !== null && seesCell.peek() && ID.test(name);
  const byId = isId && (await read(`/vms/${name}`, { tenant: "*", signal })).data;
  const query = { view: "row", name: byId ? byId.name : name, limit: ROWS_MAX };
  const answers = await Promise.all(
    (seesCell.peek() ? ["*"] : own).map((id) => read("/vms", { query, tenant: id, signal })),
  );
  const rows = answers.flatMap(({ data }) => /** @type {VmRowList} */ (data).items);
  return rows.filter((row) => row.tenant !== person.tenant && (!isId || row.id === name));
}
