/** Draws a console with its bar: keys, text to type, size, full screen, and what it waits for. */

import { h, useEffect, useRef, useState } from "../../vendor/ui.js";
import { get, segment } from "../core/api.js";
import { Button } from "../parts/button.js";
import { Overlays, openDialog, openMenu } from "../parts/overlay.js";
import { ProblemBand } from "../parts/page.js";
import { openScreen } from "./screen.js";
import { openSerial } from "./serial.js";
import { TypeDialog } from "./type_dialog.js";
import { openWindow } from "./window.js";

/** @import { VmView } from "../api" */
/** @typedef {import("../core/api.js").ApiProblem} ApiProblem */
/** @typedef {import("./window.js").Kind} Kind */
/** @typedef {Awaited<ReturnType<typeof openScreen>> | Awaited<ReturnType<typeof openSerial>>} Guest */

const TITLES = { screen: "Screen", serial: "Serial console" };
const IS_EMBEDDED = window.parent !== window;

/** @param {{reference: string, kind: Kind}} props */
export function ConsolePage({ reference, kind }) {
  const [vm, setVm] = useState(/** @type {VmView | null} */ (null));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const ask = () => get(`/vms/${segment(reference)}`).then(setVm, setProblem);
  useEffect(() => void ask(), []);
  useEffect(() => {
    document.title = `${vm?.name ?? reference} · ${TITLES[kind]} · NovaCron`;
  }, [vm]);
  if (!vm) return problem && h(ProblemBand, { problem, retry: () => location.reload() });
  if (kind === "screen" && !vm.spec.display) {
    return h("p", { class: "guest-none" }, `${vm.name} has no display. Use the serial console.`);
  }
  return [h(Console, { key: "console", vm, kind }), h(Overlays, { key: "overlays" })];
}

/** @param {{vm: VmView, kind: Kind}} props */
function Console({ vm, kind }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const bar = useRef(/** @type {HTMLElement | null} */ (null));
  const [guest, setGuest] = useState(/** @type {Guest | null} */ (null));
  const [problem, setProblem] = useState(/** @type {Error | null} */ (null));
  useEffect(() => {
    const element = frame.current;
    if (!element) return undefined;
    let isGone = false;
    /** @type {Guest | undefined} */
    let opened;
    (kind === "screen" ? openScreen : openSerial)(element, vm).then((made) => {
      opened = made;
      if (isGone) made.close();
      else setGuest(made);
    }, setProblem);
    return () => {
      isGone = true;
      opened?.close();
    };
  }, []);
  /** @param {KeyboardEvent} event */
  const leave = (event) => {
    if (event.key !== "F12" || !event.shiftKey) return;
    event.preventDefault();
    event.stopPropagation();
    bar.current?.querySelector("button")?.focus();
  };
  const state = guest?.session.state.value ?? { phase: "connecting", note: "" };
  return h(
    "div",
    { class: `guest ${kind}` },
    h(
      "header",
      { class: "guest-bar", ref: bar, role: "toolbar", "aria-label": TITLES[kind] },
      guest && h(Tools, { guest, vm, kind }),
    ),
    problem && h(ProblemBand, { problem, retry: () => location.reload() }),
    h(
      "div",
      {
        class: "guest-frame",
        "data-keys": "guest",
        onKeyDownCapture: leave,
        // Keys that are down when the focus goes would stay down in the guest; noVNC lets go of them
        // when the window loses it.
        onFocusOut: () => window.dispatchEvent(new Event("blur")),
      },
      h("div", { ref: frame, class: "guest-target" }),
      guest?.picture.value &&
        h("img", { class: "guest-last", src: guest.picture.value, alt: "Last screen image" }),
    ),
    !problem &&
      state.phase !== "open" &&
      h(
        "div",
        { class: `guest-note ${state.phase}`, role: "status" },
        h("span", null, state.note || (state.phase === "over" ? "Disconnected." : "Connecting.")),
        state.phase === "over" &&
          h(Button, { look: "primary", onClick: () => guest?.session.start() }, "Reconnect"),
      ),
  );
}

/** @param {{guest: Guest, vm: VmView, kind: Kind}} props */
function Tools({ guest, vm, kind }) {
  const isOpen = guest.session.state.value.phase === "open";
  const not = isOpen ? "" : "not connected";
  const typing = guest.typing.value;
  const pop = () => {
    openWindow(vm, kind);
    guest.session.stop("The console is open in another window.");
  };
  return [
    !IS_EMBEDDED && h("h1", { key: "name" }, vm.name),
    h(
      Button,
      {
        key: "keys",
        opens: true,
        not,
        onClick: (event) => openMenu(event, guest.keys(), "Send keys"),
      },
      "Send keys",
    ),
    "heldNames" in guest &&
      guest
        .heldNames()
        .map(([name, label]) =>
          h(
            Button,
            { key: name, pressed: true, title: "Release", onClick: () => guest.toggleHeld(name) },
            `${label} held`,
          ),
        ),
    typing
      ? h(Button, { key: "stop", onClick: () => typing.abort() }, "Stop typing")
      : h(
          Button,
          {
            key: "type",
            not,
            onClick: () => void openDialog((close) => h(TypeDialog, { guest, kind, close })),
          },
          "Type text",
        ),
    h(
      "span",
      { key: "hint", class: "guest-hint" },
      "All keys go to the guest. ",
      h("kbd", null, "Shift F12"),
      " releases the keyboard.",
    ),
    "toggleFit" in guest &&
      h(
        Button,
        { key: "fit", look: "quiet", pressed: guest.fits, onClick: () => guest.toggleFit() },
        "Fit",
      ),
    h(FullScreen, { key: "full", guest }),
    IS_EMBEDDED && h(Button, { key: "window", look: "quiet", onClick: pop }, "New window"),
  ];
}

/** @param {{guest: Guest}} props */
function FullScreen({ guest }) {
  const [isFull, setFull] = useState(false);
  useEffect(() => {
    const look = () => setFull(document.fullscreenElement !== null);
    document.addEventListener("fullscreenchange", look);
    return () => document.removeEventListener("fullscreenchange", look);
  }, []);
  const toggle = async () => {
    if (isFull) {
      await document.exitFullscreen();
      return;
    }
    await document.documentElement.requestFullscreen();
    // Some browsers then also hand over keys such as Alt-Tab and Ctrl-W.
    await /** @type {any} */ (navigator).keyboard?.lock?.().catch(() => {});
    guest.focus();
  };
  return h(Button, { look: "quiet", pressed: isFull, onClick: toggle }, "Full screen");
}
