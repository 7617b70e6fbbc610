/** Draws small signs. Each has a word beside it or a label: colour and form are never alone. */

import { h } from "../../vendor/ui.js";

const PATHS = {
  run: "M5 3.5v9l7.5-4.5z",
  stop: "M4 4h8v8H4z",
  pause: "M4.5 3.5h2.5v9H4.5zM9 3.5h2.5v9H9z",
  wait: "M4.5 2.5h7M4.5 13.5h7M5 2.5c0 3 6 8 6 11M11 2.5c0 3-6 8-6 11",
  move: "M2.5 5.5h10M10 3l2.5 2.5L10 8M13.5 10.5h-10M6 8l-2.5 2.5L6 13",
  cross: "M4 4l8 8M12 4l-8 8",
  check: "M3 8.5l3.5 3.5L13 4.5",
  alert: "M8 2.5l6 11H2zM8 6.5v3.5M8 11.8v.4",
  info: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 7v4M8 4.8v.4",
  search: "M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.5 10.5l3.5 3.5",
  copy: "M5.5 5.5h8v8h-8zM10.5 5.5v-3h-8v8h3",
  more: "M3 8h.01M8 8h.01M13 8h.01",
  down: "M4 6l4 4 4-4",
  right: "M6 4l4 4-4 4",
  left: "M10 4L6 8l4 4",
  plus: "M8 3v10M3 8h10",
  lock: "M4 7.5h8v6H4zM5.5 7.5V5a2.5 2.5 0 015 0v2.5",
  user: "M8 2.5a2.7 2.7 0 100 5.4 2.7 2.7 0 000-5.4zM3 13.5c0-6 10-6 10 0",
  screen: "M2 3h12v8H2zM5.5 13.5h5",
  terminal: "M2 3h12v10H2zM4.5 6l2 2-2 2M8 10.5h3",
  upload: "M8 11V3M5 6l3-3 3 3M3 13h10",
  menu: "M2.5 4h11M2.5 8h11M2.5 12h11",
  tiles: "M2.5 2.5h4v4h-4zM9.5 2.5h4v4h-4zM2.5 9.5h4v4h-4zM9.5 9.5h4v4h-4z",
  cycle: "M2.5 8a5.5 5.5 0 0110-3M13 2v3.5H9.5M13.5 8a5.5 5.5 0 01-10 3M3 14v-3.5h3.5",
  undo: "M5.5 2.5l-3 3 3 3M2.5 5.5h7a4 4 0 010 8H6",
  server: "M2 2.5h12v11H2zM2 8h12M4.5 5.3h1M4.5 10.8h1",
  disk: "M3 4a5 2 0 0010 0A5 2 0 003 4v8a5 2 0 0010 0V4M3 8a5 2 0 0010 0",
  network: "M6 2h4v3H6zM2 11h4v3H2zM10 11h4v3h-4zM8 5v3M4 11V8h8v3",
  unplugged: "M1 8h2M13 8h2M6 4.5v7a3.2 3.5 0 010-7zM10 4.5v7a3.2 3.5 0 000-7z",
  layers: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
  archive: "M2 3h12v3H2zM3 6v7.5h10V6M6.5 9h3",
  folder: "M2 3.5h4.5L8 5h6v8H2z",
  file: "M4 2h5l3 3v9H4zM9 2v3h3",
  pin: "M8 14.5L4.3 9a4.5 4.5 0 117.4 0zM8 6v1",
  trend: "M2 12l4-4 3 2 5-6M10.5 4H14v3.5",
  bulb: "M6 11.5v-2a4 4 0 114 0v2zM6.5 14h3",
  money: "M1.5 4h13v8h-13zM8 6.5a1.5 1.5 0 100 3 1.5 1.5 0 000-3z",
  pulse: "M1.5 8h3l2-5 3 10 2-5h3",
  enter: "M2 8h8M7 5l3 3-3 3M10 2.5h3.5v11H10",
  bell: "M2.5 11.5L4 9V6a4 4 0 018 0v3l1.5 2.5zM7 14h2",
  sliders: "M2 4.5h12M2 11.5h12M5.5 2.5v4M10.5 9.5v4",
  book: "M8 4.5L6 3H2v9h4l2 1.5 2-1.5h4V3h-4zv9",
  cloud: "M4.5 12.5a3 3 0 01-.4-6 4 4 0 017.8 0 3 3 0 01-.4 6z",
  dot: "M8 5a3 3 0 100 6 3 3 0 000-6z",
};
const FILLED = new Set(["run", "stop", "pause", "dot"]);

/** @typedef {keyof typeof PATHS} IconName */

/** @param {{name: IconName, label?: string}} props `label` is for signs without a word */
export function Icon({ name, label }) {
  const isFilled = FILLED.has(name);
  return h(
    "svg",
    {
      class: "icon",
      viewBox: "0 0 16 16",
      role: label ? "img" : undefined,
      "aria-label": label,
      "aria-hidden": label ? undefined : "true",
      fill: isFilled ? "currentColor" : "none",
      stroke: isFilled ? "none" : "currentColor",
      "stroke-width": name === "more" ? "2.2" : "1.5",
      "stroke-linecap": "round",
      "stroke-linejoin": "round",
    },
    h("path", { d: PATHS[name] }),
  );
}

/** A nova in an orbit: style/icon.svg, drawn here to save the first page a request. */
export function Logo() {
  const orbit = { fill: "none", stroke: "#8cc6ff", "stroke-width": 2.4, "stroke-linecap": "round" };
  return h(
    "svg",
    { class: "logo", viewBox: "0 0 32 32", "aria-hidden": "true" },
    h("rect", { width: 32, height: 32, rx: 8, fill: "#0a58a6" }),
    h("path", { d: "M25.4 19.4A10 10 0 1116.9 6", ...orbit }),
    h("path", {
      d: "M16 9.5q1 5.5 6.5 6.5Q17 17 16 22.5 15 17 9.5 16 15 15 16 9.5z",
      fill: "#fff",
    }),
    h("circle", { cx: 24.2, cy: 10.3, r: 2.4, fill: "#ffc24b" }),
  );
}
