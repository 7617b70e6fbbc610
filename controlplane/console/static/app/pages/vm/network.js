/** The NICs of a VM, and what its guest says about its network and system. */

import { h } from "../../../vendor/ui.js";
import { useRead } from "../../core/read.js";
import { Card, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Nics } from "./nics.js";

/** @import { GuestFacts, VmView } from "../../api" */

/** @param {{vm: VmView}} props */
export function NetworkTab({ vm }) {
  const isRunning = vm.status.phase === "Running";
  const guest = useRead(isRunning ? `/vms/${vm.id}/guest` : null, [vm.revision]);
  return [
    h(Nics, { key: "nics", vm, facts: guest.data }),
    h(
      Card,
      { key: "guest", title: "Guest agent" },
      isRunning ? h(Guest, { guest }) : h("p", { class: "quiet" }, "The VM is not running."),
    ),
  ];
}

/** @param {{guest: import("../../core/read.js").Reading<GuestFacts>}} props */
function Guest({ guest: { data, problem, reload } }) {
  if (!data && problem?.code === "guest_silent") {
    return h(
      "p",
      null,
      "The guest agent is not responding. Install and start ",
      h("code", null, "qemu-guest-agent"),
      " in the guest.",
    );
  }
  if (!data && problem) return h(ProblemBand, { problem, retry: reload });
  if (!data) return h(Loading, { rows: 4 });
  return [
    h(Facts, {
      key: "facts",
      facts: [
        ["Hostname", data.hostname],
        ["Operating system", data.os],
        ["Kernel", data.kernel],
        ["Time zone", data.timezone],
        ["Logged in", data.users.join(", ")],
      ],
    }),
    h(
      Table,
      {
        key: "interfaces",
        titles: ["Interface", "Addresses", "MAC"],
        label: "Interfaces in the guest",
      },
      data.interfaces.map((each) =>
        h(
          "tr",
          { key: each.name },
          h("th", { scope: "row" }, each.name),
          h(
            "td",
            { class: "mono" },
            each.addresses.map((text) => h("div", null, text)),
          ),
          h("td", { class: "mono" }, each.mac),
        ),
      ),
    ),
  ];
}
