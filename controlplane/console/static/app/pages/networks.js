/** Networks: bridges, NAT and overlay networks. */

import { h } from "../../vendor/ui.js";
import { KindPage } from "./library/kind_page.js";
import { NETWORK } from "./library/networks.js";

export default function Networks() {
  return h(KindPage, { title: "Networks", kind: NETWORK });
}
