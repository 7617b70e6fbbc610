/** Storage: volumes, which are disks that outlive their VMs. */

import { h } from "../../vendor/ui.js";
import { KindPage } from "./library/kind_page.js";
import { VOLUME } from "./library/others.js";

export default function Storage() {
  return h(KindPage, { title: "Storage", kind: VOLUME });
}
