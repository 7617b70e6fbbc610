/** The frame of a page: its head, tabs and cards, and what it shows while it is empty or failing. */

import { createContext, h, useContext, useEffect, useState } from "../../vendor/ui.js";
import { loaded } from "../core/api.js";
import { slowNow } from "../core/clock.js";
import { ago, fullTime, sentence } from "../core/format.js";
import { cellName, scopedAdvice, scopedCommand, tenantName } from "../core/session.js";
import { Button, Copy } from "./button.js";
import { Icon } from "./icon.js";

/** @import { Children } from "../../vendor/ui.js" */
/** @typedef {import("../core/api.js").ApiProblem} ApiProblem */
/** @import { ComponentType } from "../../vendor/ui.js" */
/** @typedef {{default: ComponentType<any>}} PageModule its properties are the values in the path */

/** The name of the manual page for the current page. */
export const ManualPage = createContext("");

/**
 * The head of a page, with its manual page and the command that does or shows the same.
 * @param {{title: Children, name?: string, back?: {href: string, label: string},
 *   actions?: Children, command?: string, isOwned?: boolean, children?: Children}} props `name` is
 *   the title of the window if it is not text; `isOwned`: the page is about a tenant's object
 */
export function PageHead({ title, name, back, actions, command, isOwned, children }) {
  useEffect(() => {
    document.title = `${name ?? title} · NovaCron`;
  }, [name, title]);
  const manual = useContext(ManualPage);
  const help = h(
    "a",
    { class: "button quiet help", href: `/docs/${manual}`, target: "_blank" },
    h(Icon, { name: "book" }),
    "Help",
  );
  return h(
    "header",
    { class: "page-head" },
    back && h("a", { class: "back", href: back.href }, h(Icon, { name: "left" }), back.label),
    h("h1", { tabIndex: -1 }, title),
    children,
    back && h(Scope, { isOwned }),
    h("div", { class: "page-actions" }, help, actions, command && h(Command, { text: command })),
  );
}

/** Names the cell, and for a tenant's objects the tenant. @param {{isOwned?: boolean}} props */
export function Scope({ isOwned }) {
  const [owner, cell] = [isOwned && tenantName(), cellName()];
  const text = [owner && `tenant ${owner}`, cell && `cell ${cell}`].filter(Boolean).join(" · ");
  return text && h("span", { class: "scope quiet" }, text);
}

/** Shows the command line that does the same as a dialog. @param {{text: string}} props */
export function DialogCommand({ text }) {
  return h("code", { class: "dialog-command quiet" }, scopedCommand(text));
}

/** Copies the command line that does the same as the page. @param {{text: string}} props */
export function Command(props) {
  const text = scopedCommand(props.text);
  return h(
    "span",
    { class: "command", title: text },
    h(Copy, { text, label: `Copy as command: ${text}` }),
  );
}

/**
 * @param {{tabs: {id: string, label: string, href: string, count?: number}[], open: string,
 *   label: string}} props
 */
export function Tabs({ tabs, open, label }) {
  return h(
    "nav",
    { class: "tabs", "aria-label": label },
    tabs.map((tab) =>
      h(
        "a",
        { href: tab.href, "aria-current": tab.id === open ? "page" : undefined },
        tab.label,
        tab.count !== undefined && h("span", { class: "count" }, tab.count),
      ),
    ),
  );
}

/**
 * @param {{title?: Children, actions?: Children, class?: string, children?: Children}} props
 */
export function Card({ title, actions, children, ...props }) {
  return h(
    "section",
    { class: `card ${props.class ?? ""}` },
    (title || actions) && h("header", null, h("h2", null, title), actions),
    children,
  );
}

/** Names and values; entries that are null, undefined, false or "" are left out.
 * @param {{facts: [string, Children][]}} props
 */
export function Facts({ facts }) {
  return h(
    "dl",
    { class: "facts" },
    facts
      .filter(([, value]) => value || value === 0)
      .map(([name, value]) => h("div", null, h("dt", null, name), h("dd", null, value))),
  );
}

/**
 * Says what belongs here, and offers the action that makes the first.
 * @param {{children?: Children, action?: Children}} props
 */
export function Empty({ children, action }) {
  return h("div", { class: "empty" }, h("p", null, children), action);
}

const PATIENCE_MS = 150;

/**
 * Grey rows of the final height; nothing at all for the first moment.
 * @param {{rows?: number, children?: Children}} props
 */
export function Loading({ rows = 6 }) {
  const [isShown, setShown] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setShown(true), PATIENCE_MS);
    return () => clearTimeout(timer);
  }, []);
  return h(
    "div",
    { class: "loading", role: "status", "aria-label": "Loading" },
    isShown && Array.from({ length: rows }, () => h("div", { class: "ghost" })),
  );
}

/**
 * A text of the API as a sentence, with what stands in backticks as code.
 * @param {{text: string}} props
 */
export function Words({ text }) {
  return scopedAdvice(sentence(text))
    .split("`")
    .map((part, index) => (index % 2 ? h("code", null, part) : part));
}

/**
 * A problem in words, what to do, and the id under which the replica's log has it.
 * @param {{problem: ApiProblem | Error | null | undefined, retry?: () => unknown, title?: string,
 *   isVerbatim?: boolean}} props `isVerbatim`: the message quotes a guest, and has no markup
 */
export function ProblemBand({ problem, retry, title, isVerbatim }) {
  if (!problem) return null;
  const known = /** @type {Partial<ApiProblem>} */ (problem);
  return h(
    Band,
    {
      look: "bad",
      actions: retry && (known.retryable ?? true) && h(Button, { onClick: retry }, "Retry"),
    },
    title && h("strong", null, `${title}: `),
    isVerbatim ? problem.message : h(Words, { text: problem.message }),
    known.errors?.length
      ? h(
          "ul",
          null,
          known.errors.map((fault) =>
            h("li", null, fault.pointer && h("code", null, fault.pointer), " ", fault.message),
          ),
        )
      : null,
    h(
      "small",
      null,
      [known.code, known.requestId && `request ${known.requestId}`].filter(Boolean).join(" · "),
    ),
  );
}

/**
 * @param {{look: "bad" | "warn" | "good" | "info", actions?: Children, children?: Children}} props
 */
export function Band({ look, actions, children }) {
  /** @type {Record<typeof look, import("./icon.js").IconName>} */
  const icons = { bad: "cross", warn: "alert", good: "check", info: "info" };
  return h(
    "div",
    { class: `band ${look}`, role: look === "bad" ? "alert" : "status" },
    h(Icon, { name: icons[look] }),
    h("div", { class: "band-text" }, children),
    actions,
  );
}

/** An age that goes on, with the exact time as its title. @param {{at: string}} props */
export function Ago({ at }) {
  // It only says when to draw again: by itself it would be too old for what has just happened.
  void slowNow.value;
  return h("time", { dateTime: at, title: fullTime(at) }, ago(at, Date.now()));
}

/**
 * A bar with its figures in words beside it.
 * @param {{value: number, max: number, label: string, text?: string}} props
 */
export function Meter({ value, max, label, text }) {
  const part = max > 0 ? Math.min(value / max, 1) : 0;
  const look = part >= 0.95 ? "bad" : part >= 0.85 ? "warn" : "";
  return h(
    "span",
    { class: "meter", title: text },
    h(
      "span",
      {
        class: `meter-bar ${look}`,
        role: "meter",
        "aria-label": label,
        "aria-valuemin": 0,
        "aria-valuemax": max,
        "aria-valuenow": value,
        "aria-valuetext": text,
      },
      h("span", { style: { width: `${part * 100}%` } }),
    ),
    h("span", { class: "meter-text" }, `${Math.round(part * 100)} %`),
  );
}

/** @param {{name: string, value: number, max: number, text: string}} props */
export function MeterLine({ name, value, max, text }) {
  return h(
    "div",
    { class: "room" },
    h("span", { title: name }, name),
    h(Meter, { value, max, label: name, text }),
    h("small", { class: "quiet" }, text),
  );
}

/**
 * A component whose module is loaded when it is first shown.
 * @param {{load: () => Promise<PageModule>, values?: Record<string, unknown>}} props
 */
export function Lazy({ load, values = {} }) {
  const [page, setPage] = useState(/** @type {PageModule | null} */ (null));
  const [problem, setProblem] = useState(/** @type {Error | null} */ (null));
  useEffect(() => {
    loaded(load).then(setPage, () =>
      setProblem(new Error("This page could not be loaded. The server may have been upgraded.")),
    );
  }, []);
  if (problem) return h(ProblemBand, { problem, retry: () => location.reload() });
  return page ? h(page.default, values) : h(Loading, {});
}

/** The pages of the manual that a text names; this replica serves them. */
const PAGE = /(\bdocs\/[\w/-]+\.md\b)/;

/**
 * Return the parts of a text, with a link for each page that it names.
 * @param {string} text
 */
export function withPages(text) {
  // Every other part is what the pattern has found.
  return text
    .split(PAGE)
    .map((part, index) =>
      index % 2 ? h("a", { key: index, href: `/${part}`, target: "_blank" }, part) : part,
    );
}
