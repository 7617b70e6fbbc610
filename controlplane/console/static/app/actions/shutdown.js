/** Shuts the whole cluster down and starts it, and says on every page how far that is. */

import { h, useEffect } from "../../vendor/ui.js";
import { newKey, send } from "../core/api.js";
import { counted, duration, minute, sentence } from "../core/format.js";
import { forbidden } from "../core/session.js";
import { Button } from "../parts/button.js";
import { attempt } from "../parts/notices.js";
import { ask } from "../parts/overlay.js";
import { Band, DialogCommand } from "../parts/page.js";

/** @import { ClusterShutdownPlan, ClusterStartPlan, ShutdownView } from "../api" */

const POLL_MS = 3000;
const DRY_RUN = { query: { dry_run: true } };

export function shutDown() {
  const [path, key] = ["/cluster/actions/shutdown", newKey()];
  return attempt("Shut down the cluster", async () => {
    const plan = /** @type {ClusterShutdownPlan} */ (await send("POST", path, {}, DRY_RUN));
    const effects = [
      `${counted(plan.guests, "guest")} will shut down, or be powered off after five minutes.`,
      plan.jobs > 0 && `${counted(plan.jobs, "job")} will be powered off unless finished by then.`,
      plan.run && `The rolling update ${plan.run} will be cancelled.`,
      plan.cloud_vms > 0 && `${counted(plan.cloud_vms, "cloud VM")} will keep running.`,
      "Watchdogs are disarmed, and HA is suspended. No VM starts until you start the cluster.",
    ];
    ask({
      title: "Shut down the whole cluster?",
      text: [
        effects.map((text) => text && h("p", null, text)),
        plan.concerns.length > 0 && h(Band, { look: "warn" }, listOf(plan.concerns)),
        h("p", null, h(DialogCommand, { text: "novacron cluster shutdown" })),
      ],
      isOwned: false,
      typed: "shutdown",
      verb: "Shut down",
      run: () => send("POST", path, {}, { key }),
    });
  });
}

/** @param {() => void} reload */
function start(reload) {
  const [path, key] = ["/cluster/actions/start", newKey()];
  return attempt("Start the cluster", async () => {
    const plan = /** @type {ClusterStartPlan} */ (await send("POST", path, {}, DRY_RUN));
    const missing = plan.missing_nodes.join(", ");
    ask({
      title: "Start the cluster?",
      text: [
        h("p", null, `${counted(plan.vms, "VM")} will start in order, and HA resumes.`),
        missing && h(Band, { look: "warn" }, `It does not wait for unreachable nodes: ${missing}.`),
      ],
      isOwned: false,
      verb: "Start",
      run: () => send("POST", path, {}, { key }).then(reload),
    });
  });
}

/** @param {string[]} texts */
function listOf(texts) {
  const items = texts.map((text) => h("li", null, sentence(text)));
  return h("ul", null, items);
}

/** @param {{shutdown: ShutdownView, reload: () => void}} props */
export default function ShutdownBand({ shutdown, reload }) {
  const { state, by, since, guests, left_s, concerns } = shutdown;
  useEffect(() => {
    const timer = setInterval(reload, POLL_MS);
    return () => clearInterval(timer);
  }, []);
  if (state === "starting") return h(Band, { look: "info" }, "The cluster is starting.");
  const left = guests ? `: ${counted(guests, "guest")} left, for at most ${duration(left_s)}` : "";
  /** @type {Record<string, string>} */
  const texts = {
    stopping: `The cluster is shutting down${left}. Do not switch machines off yet.`,
    down: "The cluster is shut down. Its machines can be switched off.",
  };
  const onClick = () => start(reload);
  return h(
    Band,
    {
      look: "warn",
      actions: h(Button, { not: forbidden("cluster:write"), onClick }, "Start cluster…"),
    },
    h("strong", null, texts[state] ?? "The cluster is not shut down completely."),
    concerns.length > 0 && listOf(concerns),
    h("small", null, `Requested by ${by} at ${minute(since)}. No VM starts, and HA is suspended.`),
  );
}
