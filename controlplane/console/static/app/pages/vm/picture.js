/** A small picture of a VM's screen, which opens the screen. */

import { h, useEffect, useState } from "../../../vendor/ui.js";
import { address, answered, headers, isAborted, segment } from "../../core/api.js";
import { slowNow } from "../../core/clock.js";
import { consoleTab, go } from "../../core/router.js";
import { may } from "../../core/session.js";

/** @import { VmRow, VmView } from "../../api" */

/** Each picture is asked of the VM's node. */
const PERIOD_MS = 30_000;

/** @param {{vm: VmView, row: VmRow}} props */
export function Picture({ vm, row }) {
  const isSeen = row.phase === "Running" && may("vms:console") && vm.spec.display;
  const turn = Math.floor(slowNow.value / PERIOD_MS);
  const [picture, setPicture] = useState("");
  const [fault, setFault] = useState("");
  useEffect(() => {
    if (!isSeen || document.hidden) return undefined;
    const leaving = new AbortController();
    readPicture(vm.id, leaving.signal).then(
      (url) => {
        setPicture(url);
        setFault("");
      },
      (error) => {
        if (!isAborted(error)) setFault(error.message);
      },
    );
    return () => leaving.abort();
  }, [vm.id, isSeen, turn]);
  useEffect(() => () => URL.revokeObjectURL(picture), [picture]);

  const kind = vm.spec.display ? "screen" : "serial";
  const text = whyNone(vm, row) || fault;
  return h(
    "button",
    {
      type: "button",
      class: "vm-picture",
      // A text that stands there is the button's name.
      "aria-label": text ? undefined : "Open the console",
      onClick: () => go(consoleTab(row, kind)),
    },
    text || !picture ? h("span", null, text) : h("img", { src: picture, alt: "" }),
  );
}

/** @param {VmView} vm @param {VmRow} row */
function whyNone(vm, row) {
  if (!vm.spec.display) return "This VM has no display. Open the serial console.";
  if (!may("vms:console")) return "Your role does not allow console access.";
  return row.phase === "Running" ? "" : `No preview: the VM is ${row.phase.toLowerCase()}.`;
}

/** @param {string} id @param {AbortSignal} signal */
async function readPicture(id, signal) {
  const url = address(`/vms/${segment(id)}/screenshot`);
  const response = await answered(url, { headers: { ...headers(), Accept: "image/png" }, signal });
  return URL.createObjectURL(await response.blob());
}
