/** Asks what a change would do before it is made, and shows every node's answer. */

import { h, useEffect, useRef, useState } from "../../vendor/ui.js";
import { REASONS } from "../core/advice.js";
import { ApiProblem, isAborted, send } from "../core/api.js";
import { counted, mib } from "../core/format.js";
import { Icon } from "../parts/icon.js";

/** @import { CandidateView, PlacementView, PlanView } from "../api" */
/**
 * @template [Plan=PlanView]
 * @typedef {object} Answer
 * @property {Plan | null} plan the newest one, also while a later request is refused
 * @property {ApiProblem | null} problem
 * @property {boolean} isOld the answer is for an earlier form of the request
 * @property {() => void} end stops planning, until something changes
 */

const TYPING_MS = 300;

/**
 * Plan a write again after each change of its body, once nothing was typed for a moment.
 * @template [Plan=PlanView]
 * @param {string} path
 * @param {unknown} body null waits
 * @param {unknown} [again] plans again when it changes
 * @param {string} [tenant] instead of the chosen one
 * @returns {Answer<Plan>}
 */
export function usePlan(path, body, again, tenant) {
  const text = body === null ? "" : `${path} ${tenant} ${JSON.stringify(body)}`;
  const hasAsked = useRef(false);
  const latest = useRef(new AbortController());
  const [answer, setAnswer] = useState({
    plan: /** @type {Plan | null} */ (null),
    problem: /** @type {ApiProblem | null} */ (null),
    text: "",
  });
  useEffect(() => {
    if (!text) return undefined;
    const ending = new AbortController();
    latest.current = ending;
    const ask = async () => {
      try {
        const options = { query: { dry_run: true }, signal: ending.signal, tenant };
        const plan = /** @type {Plan} */ (await send("POST", path, body, options));
        setAnswer({ plan, problem: null, text });
      } catch (error) {
        if (isAborted(error)) return;
        if (!(error instanceof ApiProblem)) throw error;
        setAnswer((before) => ({ plan: before.plan, problem: error, text }));
      }
    };
    const timer = setTimeout(ask, hasAsked.current ? TYPING_MS : 0);
    hasAsked.current = true;
    return () => {
      clearTimeout(timer);
      ending.abort();
    };
  }, [text, again]);
  const end = () => latest.current.abort();
  return { plan: answer.plan, problem: answer.problem, isOld: answer.text !== text, end };
}

const SHOWN_MAX = 8;

/**
 * Return a reason with its sizes as people read them.
 * @param {string} message
 */
export function inShort(message) {
  return message
    .replace(/ \(\d+ and \d+ of overhead\)/, "")
    .replace(/(\d+)(?: of (\d+))? MiB/g, (_, first, whole) =>
      whole ? `${mib(Number(first))} of ${mib(Number(whole))}` : mib(Number(first)),
    );
}

/**
 * Every node's answer, the best first. With `onPick` a node that fits can be chosen.
 * @param {{placement: PlacementView, picked?: string | null,
 *   onPick?: (node: CandidateView) => void, hidden?: string | null}} props `hidden` is a node that
 *   is left out
 */
export function Candidates({ placement, picked, onPick, hidden }) {
  const [isWhole, setWhole] = useState(false);
  const all = placement.candidates.filter((each) => each.node !== hidden);
  if (!all.length) return h(Refusals, { placement });
  const shown = isWhole ? all : firstOf(all, onPick ? SHOWN_MAX : SHOWN_MAX / 2);
  const more = all.length - shown.length;
  return h(
    "div",
    { role: onPick ? "radiogroup" : undefined, "aria-label": onPick ? "Node" : undefined },
    h(
      "ul",
      { class: "candidates" },
      shown.map((each) =>
        h(Candidate, {
          key: each.node,
          candidate: each,
          isBest: each.node === placement.node,
          isPicked: each.node === picked,
          onPick,
        }),
      ),
    ),
    more > 0 &&
      h(
        "button",
        { type: "button", class: "button quiet", onClick: () => setWhole(true) },
        `and ${counted(more, "more node")}`,
      ),
  );
}

/**
 * Return the best nodes, and then some that refuse, as their reasons are what people look for.
 * @param {CandidateView[]} candidates
 * @param {number} best
 */
function firstOf(candidates, best) {
  const fitting = candidates.filter((each) => each.fits).slice(0, best);
  const refusing = candidates.filter((each) => !each.fits);
  return [...fitting, ...refusing.slice(0, SHOWN_MAX - fitting.length)];
}

/**
 * @param {{candidate: CandidateView, isBest: boolean, isPicked: boolean,
 *   onPick?: (node: CandidateView) => void}} props
 */
function Candidate({ candidate, isBest, isPicked, onPick }) {
  const { node_name: name, fits, reasons } = candidate;
  const words = [
    h(Icon, { name: fits ? "check" : "cross", label: fits ? "fits" : "does not fit" }),
    h("strong", null, name),
    isBest && h("span", { class: "quiet" }, "recommended"),
    !fits &&
      h("span", { class: "reasons" }, reasons.map((each) => inShort(each.message)).join("; ")),
  ];
  if (!onPick) return h("li", { class: fits ? "fits" : "" }, words);
  return h(
    "li",
    { class: fits ? "fits" : "" },
    h(
      "label",
      null,
      h("input", {
        type: "radio",
        name: "node",
        checked: isPicked,
        disabled: !fits,
        onChange: () => onPick(candidate),
      }),
      words,
    ),
  );
}

/**
 * Those who may not see nodes get only the number of each reason.
 * @param {{placement: PlacementView}} props
 */
function Refusals({ placement }) {
  const counts = Object.entries(placement.refusals);
  if (placement.node || !counts.length) return null;
  return h(
    "ul",
    { class: "candidates" },
    counts.map(([code, count]) =>
      h(
        "li",
        null,
        h(Icon, { name: "cross" }),
        `${counted(/** @type {number} */ (count), "node")}: ${REASONS[code]?.name ?? code.replaceAll("_", " ")}`,
      ),
    ),
  );
}
