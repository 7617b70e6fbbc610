/** The console of a VM: a document of its own, so that all keys go to the guest. */

import { h } from "../../../vendor/ui.js";
import { consolePath } from "../../console/window.js";
import { place, vmPath } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { Tabs } from "../../parts/page.js";

/** @import { VmRow, VmView } from "../../api" */

/** @param {{vm: VmView, row: VmRow}} props */
export function ConsoleTab({ vm, row }) {
  const path = `${vmPath(row)}?tab=console`;
  const asked = place.value.query.get("kind") === "serial" ? "serial" : "screen";
  const kind = vm.spec.display ? asked : "serial";
  return h(
    "div",
    { class: "vm-console" },
    vm.spec.display &&
      h(Tabs, {
        label: "Console type",
        open: kind,
        tabs: [
          { id: "screen", label: "Screen", href: path },
          { id: "serial", label: "Serial console and log", href: `${path}&kind=serial` },
        ],
      }),
    kind === "screen" && !may("vms:console")
      ? h("p", { class: "quiet" }, `Console unavailable: ${forbidden("vms:console")}.`)
      : h("iframe", {
          key: `${vm.id} ${kind}`,
          title: `${kind === "screen" ? "Screen" : "Serial console"} of ${vm.name}`,
          src: consolePath(row, kind),
          allow: "fullscreen; clipboard-read; clipboard-write",
          "data-keys": "guest",
        }),
  );
}
