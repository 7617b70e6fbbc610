/** Asks which object an address means, if it has no tenant or cell and several could be meant. */

import { h, useEffect, useState } from "../../vendor/ui.js";
import { ApiProblem, segment, tenant } from "../core/api.js";
import { findNamesakes } from "../core/namesakes.js";
import { go, objectAt, place, withQuery } from "../core/router.js";
import { cellName, me } from "../core/session.js";
import { tenantOf } from "../parts/events.js";
import { Band, Empty, Loading, PageHead, ProblemBand } from "../parts/page.js";

/** @import { Namesake } from "../core/namesakes.js" */
/** @typedef {Awaited<ReturnType<typeof findNamesakes>>} Answer */

/** @type {Record<string, string>} */
const NOUNS = { vms: "VM", nodes: "node" };

export default function Namesakes() {
  const { path, query } = place.value;
  const object = objectAt(path);
  const [answer, setAnswer] = useState(/** @type {Answer | null} */ (null));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const [tries, setTries] = useState(0);
  useEffect(() => {
    if (!object) return undefined;
    let isShown = true;
    findNamesakes(object, !query.has("cell")).then(
      (result) => {
        if (!isShown) return;
        const only = onlyMeaning(result, object.reference, object.isOwned);
        if (only) go(addressOf(only), { replace: true });
        else setAnswer(result);
      },
      (error) => {
        if (!(error instanceof ApiProblem)) throw error;
        setProblem(error);
      },
    );
    return () => {
      isShown = false;
    };
  }, [tries]);
  if (!object || (!answer && !problem)) return h(Loading, {});
  const name = object.reference;
  const noun = NOUNS[object.kind] ?? "VM group";
  const retry = () => {
    setProblem(null);
    setTries(tries + 1);
  };
  const shown = shownPlace(name, object.isOwned);
  const choices = answer?.found ?? (shown ? [shown] : []);
  return [
    h(PageHead, { key: "head", title: `Which ${noun} ${name}?` }),
    h(ProblemBand, { key: "problem", problem, retry }),
    answer?.unknown.map((cell) =>
      h(
        Band,
        { key: cell, look: "warn" },
        `The cell ${cell} is missing here: it may have one too.`,
      ),
    ),
    h(
      Empty,
      { key: "choices", action: h("p", { class: "buttons" }, choices.map(linkTo)) },
      answer && !choices.length
        ? `The ${noun} ${name} was not found.`
        : `This link does not say where the ${noun} ${name} is.`,
    ),
  ];
}

/**
 * Return the object of that name in the tenant and cell that are shown, if one tenant is.
 * @param {string} name
 * @param {boolean} isOwned
 * @returns {Namesake | undefined}
 */
function shownPlace(name, isOwned) {
  if (!isOwned) return { name, cell: cellName() };
  const owner = tenant.value === "*" ? null : me.value?.tenant;
  return owner ? { name, cell: cellName(), tenant: owner } : undefined;
}

/**
 * Return where to go without a question. A single object elsewhere is asked about too: the link may
 * have meant one here that was deleted since.
 * @param {Answer} answer
 * @param {string} name
 * @param {boolean} isOwned
 */
function onlyMeaning({ found, unknown }, name, isOwned) {
  if (unknown.length || found.length > 1) return undefined;
  const [shown, [only]] = [shownPlace(name, isOwned), found];
  if (!only) return shown;
  const isHere = only.cell === cellName() && (!shown || only.tenant === shown.tenant);
  return isHere ? only : undefined;
}

/** @param {Namesake} object */
function ownerOf({ tenant: owner, cell }) {
  return owner && cell === cellName() ? tenantOf({ tenant: owner }) : owner;
}

/** @param {Namesake} object */
function addressOf(object) {
  const query = new URLSearchParams(location.search);
  if (object.tenant) query.delete("tenant");
  const path = location.pathname.replace(/[^/]+$/, segment(object.name));
  const address = query.size ? `${path}?${query}` : path;
  return withQuery(address, { cell: object.cell, tenant: ownerOf(object) });
}

/** @param {Namesake} object */
function linkTo(object) {
  const owner = ownerOf(object);
  const where = [owner && `tenant ${owner}`, object.cell && `cell ${object.cell}`].filter(Boolean);
  return h("a", { class: "button", href: addressOf(object) }, `Open in ${where.join(", ")}`);
}
