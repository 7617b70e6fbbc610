/** Import sources: the machines that VMs come from. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { counted } from "../../core/format.js";
import { setQuery } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { ask, openMenu } from "../../parts/overlay.js";
import { Card, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { answerOf } from "../backups/answer.js";
import {
  addCloudSource,
  addSource,
  changeDefaults,
  checkHostKey,
  identityOf,
  setPassword,
  showLine,
} from "./source_dialogs.js";
import { isCloud } from "./words.js";

/** @import { ImportSourceView } from "../../api" */

const WRITES = "import-sources:write";

export function Sources() {
  const { data, problem, reload } = answerOf(table("import-source"));
  const targets = table("backup-target");
  const lacksTarget = !targets.all().length && targets.state.value === "ready";
  const not = forbidden(WRITES) || (lacksTarget ? "a source needs a backup target" : "");
  const add = h(Button, { look: "primary", icon: "plus", not, onClick: addSource }, "Add source");
  const hasCloud = may("clouds:read") && table("cloud").all().length > 0;
  const addCloud = hasCloud && h(Button, { not, onClick: addCloudSource }, "Add cloud");
  return h(
    Card,
    { title: "Sources", class: "import-sources", actions: may(WRITES) && [addCloud, add] },
    !data && (problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, { rows: 3 })),
    data?.items.length === 0 && h(NoSource, { lacksTarget }),
    !!data?.items.length &&
      h(
        Table,
        {
          wraps: true,
          label: "Import sources",
          titles: ["Source", "URL", "Backup target", "Imports", ""],
        },
        data.items.map((source) => h(Row, { key: source.id, source })),
      ),
  );
}

/** @param {{lacksTarget: boolean}} props */
function NoSource({ lacksTarget }) {
  const toBackups = h("a", { class: "button plain", href: "/backups" }, "Go to Backups");
  return h(
    Empty,
    { action: lacksTarget && toBackups },
    "Import VMs from Proxmox VE, libvirt, or files such as OVA and VMDK. Preview the changes, " +
      "copy VMs while they run, and roll back if needed. ",
    lacksTarget && "Imports are staged in a backup target. Add one first.",
    !lacksTarget &&
      (may(WRITES) ? "Add a source to begin." : "Ask a cluster-admin to add a source."),
  );
}

/** @param {{source: ImportSourceView}} props */
function Row({ source }) {
  const imports = table("import")
    .all()
    .filter((each) => each.source === source.id).length;
  return h(
    "tr",
    null,
    h("th", { scope: "row" }, source.name),
    h("td", null, h("code", null, source.url)),
    h("td", null, source.target_name),
    h("td", null, counted(imports, "import")),
    h(
      "td",
      { class: "row-actions" },
      may("imports:write") &&
        h(
          Button,
          {
            label: `Show VMs of ${source.name}`,
            onClick: () => setQuery({ source: source.name, import: "" }),
          },
          "Show VMs",
        ),
      may(WRITES) &&
        h(Button, {
          look: "quiet",
          icon: "more",
          opens: true,
          label: `Actions for the source ${source.name}`,
          onClick: (event) => openMenu(event, itemsFor(source, imports), source.name),
        }),
    ),
  );
}

/**
 * @param {ImportSourceView} source
 * @param {number} imports
 * @returns {import("../../parts/overlay.js").Item[]}
 */
function itemsFor(source, imports) {
  const not = forbidden(WRITES);
  const login = [
    source.authorized_line
      ? { label: "Show SSH public key…", run: () => showLine(source) }
      : { label: "Set password…", not, run: () => setPassword(source) },
    { label: `Check ${identityOf(source)}…`, not, run: () => checkHostKey(source) },
  ];
  return [
    ...(isCloud(source) ? [] : login),
    { label: "Networks and pool…", not, run: () => changeDefaults(source) },
    {
      label: "Remove…",
      icon: "cross",
      danger: true,
      not: not || (imports ? "end its imports first" : ""),
      run: () => remove(source),
    },
  ];
}

/** @param {ImportSourceView} source */
function remove(source) {
  const key = newKey();
  ask({
    title: `Remove the source ${source.name}?`,
    text: source.authorized_line
      ? "The source host is not changed. Afterwards, remove the vault's key from its " +
        "authorized_keys."
      : `The source is not changed${isCloud(source) ? "" : ", and its stored password is deleted"}.`,
    verb: "Remove",
    run: () => send("DELETE", `/import-sources/${segment(source.id)}`, undefined, { key }),
  });
}
