/** Shows the size that a VM gets at its next start, and why it still waits. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { mib } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";

/** @type {Record<string, string>} */
const POSTPONED = {
  no_room: "Its node lacked the room at the last start, so the guest started as it was.",
  start_failed: "The guest did not start with this size, so it has its old one again.",
};

/** @param {{vcpus: number, memory_mib: number, flavor?: string | null}} size */
export function sizeText({ vcpus, memory_mib: memory, flavor }) {
  return `${vcpus} vCPU · ${mib(memory)}${flavor ? ` · ${flavor}` : ""}`;
}

/** @param {{vm: import("../../api").VmView, size: import("../../api").NextSize}} props */
export function NextSize({ vm, size }) {
  const takeBack = () =>
    attempt("Take back the next size", () => send("PATCH", `/vms/${vm.id}`, { next_size: null }));
  return [
    `${sizeText(size)}, from its next start on `,
    h(
      Button,
      { look: "quiet", icon: "cross", not: forbidden("vms:write"), onClick: takeBack },
      "Take back",
    ),
    size.postponed &&
      h(
        "div",
        { class: "warn" },
        POSTPONED[size.postponed] ?? "The guest started as it was.",
        " The next start tries again.",
      ),
  ];
}
