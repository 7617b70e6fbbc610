/** Saves an answer of the API as a file. A plain link could not name the tenant. */

import { address, answered, headers } from "../core/api.js";

/**
 * @param {string} name of the file
 * @param {string} path
 * @param {import("../core/api.js").Query} [query]
 * @param {string} [tenant] instead of the chosen one
 */
export async function download(name, path, query, tenant) {
  const response = await answered(address(path, query), {
    headers: { ...headers(), ...(tenant && { "X-Novacron-Tenant": tenant }), Accept: "*/*" },
  });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
