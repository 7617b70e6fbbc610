/** Imports: the VMs on their way in, the machines that they come from, and the VMs there. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { table } from "../core/store.js";
import { PageHead } from "../parts/page.js";
import { ImportList } from "./imports/list.js";
import { useRefresh } from "./imports/refresh.js";
import { SourceVms } from "./imports/source_vms.js";
import { Sources } from "./imports/sources.js";

export default function Imports() {
  useRefresh();
  const sources = table("import-source");
  const source = sources.find(place.value.query.get("source") ?? "");
  return h(
    "div",
    null,
    h(PageHead, { title: "Imports", command: "novacron import ls" }),
    sources.all().length > 0 && h(ImportList, {}),
    h(Sources, {}),
    source && may("imports:write") && h(SourceVms, { key: source.id, source }),
  );
}
