/** The picture of a guest that was started to check a backup. */

import { h, useEffect, useState } from "../../../vendor/ui.js";
import { ApiProblem, address, answered, headers, segment } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { Button } from "../../parts/button.js";
import { Dialog } from "../../parts/overlay.js";
import { Loading, ProblemBand } from "../../parts/page.js";

/** @import { BackupView } from "../../api" */

/** @param {{backup: BackupView, at: string, close: () => void}} props */
export function PictureDialog({ backup, at, close }) {
  const [picture, setPicture] = useState("");
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  useEffect(() => {
    readPicture(backup.id).then(setPicture, (error) => {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    });
  }, []);
  useEffect(() => () => URL.revokeObjectURL(picture), [picture]);
  const text = `The screen of ${backup.vm_name}, started from its backup`;
  return h(
    Dialog,
    {
      title: `${backup.vm_name}, verified on ${fullTime(at)}`,
      onClose: close,
      wide: true,
      actions: h(Button, { look: "primary", onClick: close }, "Close"),
    },
    h(ProblemBand, { problem }),
    !picture && !problem && h(Loading, {}),
    picture && h("img", { class: "checked-guest", src: picture, alt: text }),
  );
}

/** @param {string} id */
async function readPicture(id) {
  const url = address(`/backups/${segment(id)}/screenshot`);
  const response = await answered(url, { headers: { ...headers(), Accept: "image/png" } });
  return URL.createObjectURL(await response.blob());
}
