/** Browses and downloads the files of a backup. */

import { h, useEffect, useRef, useState } from "../../../vendor/ui.js";
import { ApiProblem, address, read, segment } from "../../core/api.js";
import { bytes, counted, fullTime, sentence } from "../../core/format.js";
import { Button } from "../../parts/button.js";
import { CheckField, errorAt, withValue } from "../../parts/fields.js";
import { Dialog } from "../../parts/overlay.js";
import { Band, Empty, Facts } from "../../parts/page.js";
import { addStyles } from "../../parts/styles.js";
import { Table } from "../../parts/table.js";
import { listFiles, ownerOf, useWork } from "./file_requests.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { BackupFileSystemView, BackupFilesView, BackupFileView, BackupView } from "../../api" */
/** @typedef {(path: string, backup?: BackupView) => void} Go */
/** @typedef {{backup: BackupView, path: string, go: Go, save: (path: string) => unknown}} At */

await addStyles("style/files.css");

const CLEAR = "Download the data of encrypted disks in clear";
const TYPES = { file: "file", directory: "directory", symlink: "link", other: "special file" };

/** @param {{first: BackupView, close: () => void}} props */
export function FilesDialog({ first, close }) {
  const [{ backup, path, visit }, setPlace] = useState({ backup: first, path: "/", visit: 0 });
  const [typed, setTyped] = useState(path);
  const { run, status, clear } = useWork();
  // Null until a download needs the confirmation.
  const [allowsClear, setAllowsClear] = useState(/** @type {boolean | null} */ (null));
  const crumbs = useRef(/** @type {HTMLElement | null} */ (null));
  /** @type {Go} */
  const go = (to, other = backup) => {
    setPlace({ backup: other, path: to, visit: visit + 1 });
    setTyped(to);
    clear();
    crumbs.current?.focus();
  };
  // The listing starts the helper again if it has ended. At a hub, the link's id selects the cell.
  const save = (/** @type {string} */ path) =>
    run("Cannot download", async (signal) => {
      const check = { path, limit: 1, check_clear: !allowsClear };
      await listFiles(backup, check, signal).catch((error) => {
        if (!(error instanceof ApiProblem && errorAt(error, "/allow_clear"))) throw error;
        setAllowsClear(false);
        throw new Error(`a disk is encrypted: confirm “${CLEAR}”, and download it again`);
      });
      const query = { path, tenant: ownerOf(backup), allow_clear: allowsClear || undefined };
      const href = address(`/backups/${segment(backup.id)}/files/content`, query);
      Object.assign(document.createElement("a"), { href, download: "" }).click();
    });
  const onSubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    go(typed.replace(/^\/*/, "/"));
  };
  const field = { "aria-label": "Path", value: typed, spellcheck: false, autocapitalize: "off" };
  const input = h("input", { ...field, autofocus: true, onInput: withValue(setTyped) });
  const names = path.split("/").filter(Boolean);
  const title = `Files of ${backup.vm_name} as of ${fullTime(backup.at)}`;
  return h(Dialog, { title, onClose: close, wide: true, isQuestion: true, actions: status }, [
    h(
      "form",
      { class: "buttons backup-path", onSubmit },
      input,
      h(Button, { type: "submit" }, "Go"),
    ),
    h("nav", { "aria-label": `Location: ${path}`, ref: crumbs, tabIndex: -1 }, [
      opener("File systems", () => go("/")),
      names.map((name, at) => [
        "/",
        opener(name, () => go(`/${names.slice(0, at + 1).join("/")}`)),
      ]),
    ]),
    allowsClear !== null &&
      h(CheckField, {
        label: CLEAR,
        hint: "The files are not encrypted, and stay readable after the tenant's key is destroyed.",
        checked: allowsClear,
        onChange: setAllowsClear,
      }),
    h(Place, { key: visit, backup, path, go, save }),
  ]);
}

/** What is at one path. @param {At} at */
function Place(at) {
  const { backup, path, go, save } = at;
  const { run, status } = useWork();
  const [found, setFound] = useState(/** @type {BackupFilesView | null} */ (null));
  const [isMissing, setMissing] = useState(false);
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const { entry, items = [], next_cursor: cursor } = found ?? {};
  const more = () =>
    run("Cannot list the files", async (signal) => {
      const page = await listFiles(backup, { path, cursor }, signal).catch((error) => {
        setMissing(error.code === "path_not_found");
        throw error;
      });
      // The keyboard goes on where the new rows begin.
      element.current?.querySelector("tbody")?.lastElementChild?.querySelector("button")?.focus();
      setFound({ ...page, items: [...items, ...page.items] });
    });
  useEffect(() => void more(), []);
  const isDirectory = entry?.type === "directory";
  const saves = isDirectory ? "Download as .tar" : entry?.type === "file" && "Download";
  const systems = entry ? [] : (found?.file_systems ?? []).map((each) => systemRow(each, go));
  const files = items.map((each) => fileRow(each, at));
  return h("div", { class: "backup-files", ref: element }, [
    found?.notes.map((note) => h(Band, { look: "warn" }, sentence(note))),
    table("File systems", ["Path", "Type", "Label", "Size"], systems),
    entry && !isDirectory && facts(entry),
    saves && h("p", null, h(Button, { onClick: () => save(path) }, saves)),
    table("Files", ["Name", "Size", "Modified", "Mode", ""], files),
    isDirectory && !files.length && h(Empty, null, "This directory is empty."),
    found && !entry && !systems.length && h(Empty, null, "No file system was found."),
    status,
    cursor && h(Button, { onClick: more }, "Show more"),
    (isMissing || (entry && !isDirectory)) && h(OtherBackups, at),
  ]);
}

/** The same path in the VM's newest backups, one helper at a time. @param {At} at */
function OtherBackups({ backup, path, go }) {
  const { run, stop, status } = useWork();
  const [rows, setRows] = useState(/** @type {Children[]} */ ([]));
  const [isSearching, setSearching] = useState(false);
  const search = async (/** @type {AbortSignal} */ signal) => {
    setRows([]);
    const options = { query: { vm: backup.vm, limit: 10 }, tenant: ownerOf(backup), signal };
    for (const each of (await read("/backups", options)).data.items) {
      const cells = await listFiles(each, { path, limit: 1 }, signal).then(
        ({ entry }) => (entry ? [sizeOf(entry), fullTime(entry.modified_at)] : ["", ""]),
        (error) => [h("bdi", null, finding(error)), ""],
      );
      signal.throwIfAborted();
      const name = opener(fullTime(each.at), () => go(path, each));
      setRows((before) => [...before, row(name, [each.target_name, ...cells])]);
    }
  };
  const start = () =>
    void run("Cannot list the backups", (signal) => {
      setSearching(true);
      return search(signal).finally(() => setSearching(false));
    });
  return [
    h(
      "p",
      null,
      h(Button, { onClick: isSearching ? stop : start }, isSearching ? "Stop" : "Other backups"),
    ),
    table("Other backups", ["Backup", "Target", "Size", "Modified"], rows),
    status,
  ];
}

/** On NTFS, the API may append a warning. @param {{code?: string, message: string}} error */
function finding({ code, message }) {
  if (code !== "path_not_found") return `unknown: ${message}`;
  return `missing${/; the guest was not quiesced.*/.exec(message)?.[0] ?? ""}`;
}

/** @param {BackupFileSystemView} system @param {Go} go */
function systemRow({ path, type, label, size_bytes: size, reason }, go) {
  const name = reason ? h("bdi", null, `${path}: ${reason}`) : opener(path, () => go(path), "disk");
  return row(name, [type, h("bdi", null, label), bytes(size)]);
}

/** @param {BackupFileView} file @param {At} at */
function fileRow({ name, path, type, target, size_bytes: size, modified_at, mode }, { go, save }) {
  const open = opener(name, () => go(path), type === "directory" ? "folder" : "file");
  const label = type === "directory" ? `Download ${name} as .tar` : `Download ${name}`;
  const saves = type === "directory" || type === "file";
  const button = saves && h(Button, { label, onClick: () => save(path) }, "Download");
  const cells = [type === "file" ? bytes(size) : TYPES[type], fullTime(modified_at), mode, button];
  return row([open, target && ["→ ", h("bdi", null, target)]], cells);
}

/** @param {BackupFileView} file */
function facts(file) {
  return h(Facts, {
    facts: [
      [file.type === "file" ? "Size" : "Type", sizeOf(file)],
      ["Missing target", file.target && h("bdi", null, file.target)],
      ["Modified", fullTime(file.modified_at)],
      ["Mode", `${file.mode}, user ${file.uid}, group ${file.gid}`],
    ],
  });
}

/** @param {BackupFileView} file */
const sizeOf = ({ type, size_bytes }) =>
  type === "file" ? counted(size_bytes, "byte") : TYPES[type];

/** @param {string} name @param {() => void} onClick @param {"disk" | "folder" | "file"} [icon] */
const opener = (name, onClick, icon) => h(Button, { look: "quiet", icon, onClick }, name);

/** @param {Children} name @param {Children[]} cells */
const row = (name, cells) =>
  h("tr", null, [h("th", { scope: "row" }, name), cells.map((cell) => h("td", null, cell))]);

/** @param {string} label @param {string[]} titles @param {Children[]} rows */
const table = (label, titles, rows) =>
  rows.length > 0 && h(Table, { label, titles, wraps: true }, rows);
