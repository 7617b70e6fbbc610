/** Draws what is around every page: the header, the sections, the state of the connection. */

import { Fragment, h, useEffect, useLayoutEffect, useState } from "../vendor/ui.js";
import { CellPicker, openAccountMenu, TenantPicker } from "./account_menu.js";
import { cell, loadAhead, loaded, tenant, waiting } from "./core/api.js";
import { now } from "./core/clock.js";
import { time } from "./core/format.js";
import { useKeys } from "./core/keys.js";
import { loadPreferences, savedViews } from "./core/prefs.js";
import { useRead } from "./core/read.js";
import { completeAddress, go, isAmbiguous, openCell, place } from "./core/router.js";
import { findMe, isSuspended, may, me, refusedScope } from "./core/session.js";
import { forgetAll, tableOf, tables } from "./core/store.js";
import { connection, events, follow, heardAt, isEnded } from "./core/stream.js";
import { MANUAL_BY_TAB, pageAt, roleWith, SECTIONS } from "./pages.js";
import { Button } from "./parts/button.js";
import { Icon, Logo } from "./parts/icon.js";
import { Notices } from "./parts/notices.js";
import { closeAll, Overlays, openDialog } from "./parts/overlay.js";
import { Band, Empty, Lazy, Loading, ManualPage, PageHead, ProblemBand } from "./parts/page.js";

const STALE_MS = 20_000;
const LOST_MS = 2000;
/** Every id contains the id of its cluster, which is "sample" under `novacron demo`. */
const SAMPLE_ID = /-sample[0-9a-v]{20}$/;

/** The login form, or the console. */
export function App() {
  const [problem, setProblem] = useState(/** @type {Error | null} */ (null));
  const ask = () => findMe().then(() => setProblem(null), setProblem);
  const isUnknown = me.value === undefined;
  useEffect(() => {
    if (isUnknown) void ask();
  }, [isUnknown, tenant.value]);
  if (refusedScope.value) return h(Unopened, { problem: refusedScope.value });
  if (problem && !me.value) return h(Unopened, { problem, retry: ask });
  if (me.value === undefined) return h("main", { class: "login" }, h(Loading, {}));
  const path = place.value.path;
  if (me.value === null || path === "/login") {
    return [h(Lazy, { key: "login", load: () => import("./pages/login.js") }), h(Overlays, {})];
  }
  // Everything is read again for another person; another tenant passes through `isUnknown`.
  return [
    h(Shell, { key: me.value.id ?? me.value.name }),
    isSuspended.value && h(Lazy, { key: "again", load: () => import("./pages/login/again.js") }),
  ];
}

/** Says why the console cannot start, and leads to where it can. @param {Parameters<typeof ProblemBand>[0]} props */
function Unopened(props) {
  const where = [tenant.value && `tenant ${tenant.value}`, cell.name && `cell ${cell.name}`];
  const title = where.some(Boolean) ? `Cannot open ${where.filter(Boolean).join(" in ")}` : "";
  const onClick = () => openCell(undefined, "/");
  return h(
    "main",
    { class: "login" },
    h("h1", null, h(Logo, {}), "NovaCron"),
    h(ProblemBand, { ...props, title }),
    title && h(Button, { onClick }, "Go to the Overview"),
  );
}

function Shell() {
  const [isOpen, setOpen] = useState(false);
  useEffect(() => (isSuspended.value ? undefined : follow()), [isSuspended.value]);
  useEffect(() => {
    // Letters that follow Ctrl K must find the palette there.
    loadAhead(() => import("./palette.js"));
    void loadPreferences();
    // Another window may have saved a view.
    addEventListener("focus", loadPreferences);
    addEventListener("popstate", closeAll);
    return () => {
      savedViews.value = [];
      removeEventListener("focus", loadPreferences);
      removeEventListener("popstate", closeAll);
      // A dialog would cover the login form.
      closeAll();
    };
  }, []);
  // At once: the next tenant's pages must not find these rows.
  useLayoutEffect(() => forgetAll, []);
  useKeys([
    ...SECTIONS.filter((each) => may(each.needs)).map((each) => ({
      keys: each.key,
      does: `Go to ${each.label}`,
      run: () => go(each.href),
    })),
    { keys: "Ctrl+K", does: "Search or run an action", run: openPalette },
    { keys: "/", does: "Search or run an action", run: openPalette },
    { keys: "?", does: "Show keyboard shortcuts", run: openKeys },
  ]);
  const path = place.value.path;
  const found = pageAt(path);
  useEffect(() => setOpen(false), [place.value]);
  const mustAsk = isAmbiguous();
  useEffect(() => {
    if (!mustAsk) completeAddress();
  }, [place.value, me.value]);
  const content = mustAsk
    ? h(Lazy, { key: path, load: () => import("./pages/namesakes.js") })
    : found && h(Permitted, found);
  return h(
    Fragment,
    null,
    h("a", { class: "skip", href: "#page", onClick: skip }, "Skip to content"),
    h(
      "header",
      { class: "top" },
      h(Button, {
        look: "quiet",
        icon: "menu",
        label: "Sections",
        onClick: () => setOpen(!isOpen),
      }),
      h("a", { class: "brand", href: "/" }, h(Logo, {}), "NovaCron"),
      h(
        "button",
        {
          type: "button",
          class: "palette-button",
          "aria-label": "Search… Ctrl K",
          onClick: openPalette,
        },
        h(Icon, { name: "search" }),
        h("span", null, "Search…"),
        h("kbd", null, "Ctrl K"),
      ),
      h(SampleMark, {}),
      h(Connection, {}),
      h(OpenWork, {}),
      h(CellPicker, {}),
      h(TenantPicker, {}),
      h(
        Button,
        { look: "quiet", icon: "user", opens: true, onClick: openAccountMenu },
        me.value?.name ?? "",
      ),
    ),
    h(SideBar, { current: found?.page.section, isOpen }),
    h(
      "main",
      { id: "page", tabIndex: -1 },
      h(Lost, {}),
      may("cluster:read") && h(Shutdown, {}),
      h(Notices, {}),
      found
        ? h(ManualPage.Provider, { value: manualOf(found.page.section) }, content)
        : h(Band, { look: "info" }, "Page not found. ", h("a", { href: "/vms" }, "Go to VMs")),
    ),
    h(Overlays, {}),
  );
}

/** @param {{current?: string, isOpen: boolean}} props */
function SideBar({ current, isOpen }) {
  const sections = SECTIONS.filter((each) => may(each.needs) && !each.below);
  const marked = SECTIONS.find((each) => each.href === current)?.below ?? current;
  return h(
    "nav",
    { class: `side ${isOpen ? "open" : ""}`, "aria-label": "Sections" },
    sections.map(({ group, href, icon, label }, index) => [
      group && group !== sections[index - 1]?.group && h("p", null, group),
      h(
        "a",
        { href, "aria-current": href === marked ? "page" : undefined },
        h(Icon, { name: icon }),
        label,
        h(Count, { href }),
      ),
      href === "/vms" &&
        savedViews.value.length > 0 &&
        h(Lazy, { load: () => import("./saved_views.js") }),
    ]),
  );
}

function SampleMark() {
  // The first administrator's key has no account, and the default tenant no generated id.
  const owners = [me.value, ...tables.tenant.all()];
  if (!owners.some((owner) => SAMPLE_ID.test(owner?.id ?? ""))) return null;
  const title = "Simulated nodes and generated history, discarded when the demo stops";
  return h(
    "a",
    { class: "badge moving sample", href: "/docs/demo", target: "_blank", title },
    h(Icon, { name: "info" }),
    "Sample cluster",
  );
}

/** @param {string} [section] */
function manualOf(section) {
  const ofTab = MANUAL_BY_TAB[place.value.query.get("tab") ?? ""];
  return ofTab ?? SECTIONS.find((each) => each.href === section)?.manual ?? "";
}

/**
 * A page, or the role that it needs. The overview is also for those without a role.
 * @param {NonNullable<ReturnType<typeof pageAt>>} props
 */
function Permitted({ page, values }) {
  const section = SECTIONS.find((each) => each.href === page.section);
  if (!section || section.href === "/" || may(section.needs)) {
    return h(Lazy, { key: String(page.path), load: page.load, values });
  }
  const text = `This page needs at least the role ${roleWith(section.needs)} (permission ${section.needs}). Ask an administrator for it.`;
  return [h(PageHead, { key: "head", title: section.label }), h(Empty, { key: "text" }, text)];
}

/** Put the focus on the page; the address stays. @param {Event} event */
function skip(event) {
  event.preventDefault();
  document.getElementById("page")?.focus();
}

/** How many VMs and nodes there are, once that is known. @param {{href: string}} props */
function Count({ href }) {
  const kinds = /** @type {Record<string, string>} */ ({ "/vms": "vm", "/nodes": "node" });
  const found = tableOf(kinds[href] ?? "");
  if (found?.state.value !== "ready") return null;
  void found.version.value;
  return h("span", { class: "count" }, found.rows.size.toLocaleString("en"));
}

/** Whether what the page shows is the present. */
function Connection() {
  const isStale = now.value - heardAt.value > STALE_MS;
  if (connection.value.state === "live" && !isStale) {
    return h("span", { class: "live good" }, h(Icon, { name: "dot" }), h("span", null, "live"));
  }
  if (connection.value.state === "connecting") return h("span", { class: "live" });
  return h(
    "span",
    { class: "live warn" },
    h(Icon, { name: "alert" }),
    h("span", null, `as of ${time(heardAt.value)}`),
  );
}

/** The operations that are open now. */
function OpenWork() {
  const operations = tables.operation;
  useEffect(() => operations.load(), []);
  const open = operations.all().filter((each) => !isEnded(each)).length;
  if (!open) return null;
  return h(
    "a",
    { class: "open-work", href: "/activity?state=open" },
    h(Icon, { name: "wait" }),
    `${open} in progress`,
  );
}

/** A thin band while the replica does not answer; the page stays readable. */
function Lost() {
  const { state, since } = connection.value;
  const isLost = state === "lost" && now.value - since > LOST_MS;
  return [
    isLost &&
      h(
        Band,
        { key: "lost", look: "warn" },
        `No connection to ${cell.name || "this replica"} since ${time(since)}. The page may be out of date. VMs are not affected.`,
      ),
    waiting.value && h(Band, { key: "waiting", look: "info" }, waiting.value),
  ];
}

/** A band while the whole cluster is shut down. */
function Shutdown() {
  const news = events.value.find((event) => event.object_kind === "cluster");
  const { data, reload } = useRead("/cluster", [news?.seq]);
  const load = () => import("./actions/shutdown.js");
  return data?.shutdown && h(Lazy, { load, values: { shutdown: data.shutdown, reload } });
}

async function openPalette() {
  const early = catchLetters();
  try {
    const { Palette } = await loaded(() => import("./palette.js"));
    openDialog((close) => h(Palette, { close, early }));
  } catch (error) {
    early();
    throw error;
  }
}

/** Keep the letters that are typed until the returned function is called, which returns them. */
function catchLetters() {
  let letters = "";
  /** @param {KeyboardEvent} event */
  const keep = (event) => {
    if (event.key.length !== 1 || event.ctrlKey || event.metaKey || event.altKey) return;
    letters += event.key;
    event.preventDefault();
    event.stopImmediatePropagation();
  };
  addEventListener("keydown", keep, true);
  return () => {
    removeEventListener("keydown", keep, true);
    return letters;
  };
}

async function openKeys() {
  const { KeyList } = await loaded(() => import("./key_list.js"));
  openDialog((close) => h(KeyList, { close }));
}
