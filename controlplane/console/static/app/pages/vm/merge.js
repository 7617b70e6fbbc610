/** The progress of merging the files of a VM's deleted snapshots. */

import { h, useEffect } from "../../../vendor/ui.js";
import { bytes } from "../../core/format.js";
import { Band, Meter } from "../../parts/page.js";

/** @import { MergeView } from "../../api" */

/** No event carries the progress, so it is read again while the band shows. */
const PERIOD_MS = 2000;

/** @param {{merge: MergeView, reload: () => void}} props */
export function MergeBand({ merge, reload }) {
  useEffect(() => {
    const timer = setInterval(reload, PERIOD_MS);
    return () => clearInterval(timer);
  }, []);
  const { files, disk, bytes_done: done, bytes_total: total } = merge;
  return h(
    Band,
    { look: "info" },
    `Merging ${files} ${files === 1 ? "file" : "files"} of deleted snapshots`,
    disk &&
      h(
        "div",
        { class: "vm-progress" },
        h(Meter, { value: done, max: total || 1, label: "Progress" }),
        h("span", { class: "quiet" }, `disk ${disk}: ${bytes(done)} of ${bytes(total)}`),
      ),
  );
}
