// Runs before the modules. If one of them or the styles do not arrive, the page would stay empty or bare:
// behind a virtual IP, an upgrade changes the release between two requests, and browsers give up on
// files when their machine changes its network.
const RELOAD_MS = 3000;

/** Whether the page needs it to be shown at all. @param {EventTarget | null} part */
function isNeeded(part) {
  const isStyle = part instanceof HTMLLinkElement && part.rel === "stylesheet";
  return part instanceof HTMLScriptElement || (isStyle && document.readyState !== "complete");
}

addEventListener(
  "error",
  (event) => {
    if (!isNeeded(event.target)) return;
    const note = document.createElement("p");
    note.className = "boot-note";
    note.setAttribute("role", "alert");
    note.textContent = "The console failed to load. Reloading in a moment.";
    document.body.replaceChildren(note);
    setTimeout(() => location.reload(), RELOAD_MS);
  },
  true,
);
