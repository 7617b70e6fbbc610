/** The VMs that are newer than the restored backup, and their recovery. */

import { h, signal, useRef } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Card } from "../../parts/page.js";

/** @import { RestoreReview, VmRecoveryView } from "../../api" */

// The most VMs that a request may name.
const NAMED_MAX = 1000;

/** @param {{review: RestoreReview, reload: () => void}} props */
export function UnrecordedVms({ review, reload }) {
  const results = useRef(signal(/** @type {VmRecoveryView[]} */ ([]))).current;
  const run = async () => {
    results.value = [];
    let waiting = review.unrecorded.map((vm) => vm.id);
    while (waiting.length > 0) {
      const vms = waiting.slice(0, NAMED_MAX);
      const { items, remaining } = await send("POST", "/cluster/actions/recover-vms", { vms });
      results.value = [...results.value, ...items];
      waiting = [...remaining, ...waiting.slice(NAMED_MAX)];
    }
    reload();
  };
  const recover = () =>
    ask({
      title: "Recover these VMs?",
      text: "Their records are recreated from their nodes. Running guests are not restarted.",
      names: review.unrecorded.map((vm) => vm.name),
      isFinal: false,
      verb: "Recover",
      run,
    });
  const not =
    forbidden("cluster:write") || (review.recovering ? "some nodes have not reported" : "");
  return [
    review.unrecorded.length > 0 &&
      h(
        Card,
        {
          key: "unrecorded",
          title: "VMs that the records lack",
          actions: h(Button, { not, onClick: recover }, "Recover VMs"),
        },
        listing({
          answer: { data: { items: review.unrecorded }, problem: null, reload },
          label: "VMs without a record",
          head: ["VM", "Tenant", "Node", "State", "Addresses", "Group"],
          empty: null,
          row: (vm) => [
            vm.name,
            vm.tenant_name,
            vm.nodes.join(", "),
            vm.is_running ? "Running" : "Stopped",
            vm.addresses.join(", "),
            vm.group,
          ],
        }),
      ),
    results.value.length > 0 &&
      h(
        Card,
        { key: "results", title: "Result of the recovery" },
        listing({
          answer: { data: { items: results.value }, problem: null, reload },
          label: "Result of the recovery",
          head: ["VM", "Tenant", "Result", "Details"],
          empty: null,
          row: (vm) => [
            vm.name,
            vm.tenant_name,
            vm.recovered ? "Recovered" : "Not recovered",
            [...vm.obstacles, ...vm.notes].map((text) => h("div", { key: text }, text)),
          ],
        }),
      ),
  ];
}
