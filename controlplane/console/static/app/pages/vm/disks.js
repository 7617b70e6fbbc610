/** The disks and CD drives of a VM: grow, move, add, remove, attach, detach, insert and eject. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { bytes, gib } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Encrypted } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { ask, openDialog } from "../../parts/overlay.js";
import { Card, Empty, Meter } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { AddDiskDialog, GrowDialog, InsertDialog, LimitDialog } from "./disk_dialogs.js";
import { Encrypt } from "./encrypt.js";
import { MoveDiskDialog } from "./move_disk.js";

/** @import { DiskSpec, VmView } from "../../api" */

const CDROMS_MAX = 4;

/** @param {VmView} vm */
function notChangeable(vm) {
  if (vm.adoption) return "adopted VM: change its disks with virsh on its node";
  return forbidden("vms:write") || (vm.status.migration ? "wait for the migration to finish" : "");
}

/** @param {{vm: VmView, look?: "primary" | "quiet"}} props */
export function AddDisk({ vm, look }) {
  return h(
    Button,
    {
      look,
      icon: "plus",
      not: notChangeable(vm) || forbidden("volumes:write"),
      onClick: () => void openDialog((close) => h(AddDiskDialog, { vm, close })),
    },
    "Add disk",
  );
}

/** @param {{vm: VmView}} props */
export function DisksTab({ vm }) {
  const not = notChangeable(vm);
  return [
    h(
      Card,
      {
        key: "disks",
        title: "Disks",
        actions: h(
          "div",
          { class: "buttons" },
          h(Encrypt, { vm, not }),
          h(AddDisk, { vm, look: "primary" }),
        ),
      },
      h(Disks, { vm, not }),
    ),
    h(CdDrives, { key: "cds", vm, not }),
    h(FileSystems, { key: "files", vm }),
  ];
}

/** @param {{vm: VmView, not: string}} props */
function Disks({ vm, not }) {
  const { disks } = vm.spec;
  if (!disks.length) return h(Empty, {}, "This VM has no disks.");
  return h(
    Table,
    { wraps: true, titles: ["Name", "Size", "Source", "Pool", "I/O limits", ""], label: "Disks" },
    disks.map((disk) =>
      h(
        "tr",
        { key: disk.name },
        h("th", { scope: "row" }, disk.name),
        h("td", null, gib(disk.size_gib)),
        h("td", null, h(Origin, { disk })),
        h(
          "td",
          null,
          disk.pool,
          " ",
          vm.status.encrypted_disks?.includes(disk.name) && h(Encrypted, null),
        ),
        h("td", null, limits(disk.limits)),
        h(
          "td",
          { class: "row-actions" },
          h(
            Button,
            {
              not,
              label: `Resize ${disk.name}`,
              onClick: () => void openDialog((close) => h(GrowDialog, { vm, disk, close })),
            },
            "Resize",
          ),
          h(
            Button,
            {
              not,
              label: `Move ${disk.name}`,
              onClick: () => void openDialog((close) => h(MoveDiskDialog, { vm, disk, close })),
            },
            "Move",
          ),
          h(
            Button,
            {
              not,
              label: `Limit ${disk.name}`,
              onClick: () => void openDialog((close) => h(LimitDialog, { vm, disk, close })),
            },
            "Limit",
          ),
          disk.volume && h(Detach, { vm, disk, not }),
          !disk.volume && disk !== disks[0] && h(Remove, { vm, disk, not }),
        ),
      ),
    ),
  );
}

/** @param {{disk: DiskSpec}} props */
function Origin({ disk }) {
  if (disk.volume) {
    const name = table("volume").find(disk.volume)?.name ?? disk.volume;
    return ["volume ", h("a", { href: `/storage?tab=volume&q=${segment(name)}` }, name)];
  }
  const image = disk.source?.image;
  if (!image) return h("span", { class: "quiet" }, "blank disk");
  const name = table("image").find(image)?.name ?? image;
  return ["image ", h("a", { href: `/library?tab=image&q=${segment(name)}` }, name)];
}

/** @param {{iops: number, mib_per_s: number}} found */
function limits({ iops, mib_per_s: rate }) {
  return [iops && `${iops} IOPS`, rate && `${rate} MiB/s`].filter(Boolean).join(", ");
}

/** @param {{vm: VmView, disk: DiskSpec, not: string}} props */
function Detach({ vm, disk, not }) {
  const detach = () => {
    const key = newKey();
    ask({
      title: `Detach ${disk.name} from ${vm.name}?`,
      text: "The volume keeps its data, and can be attached again. Unmount it in the guest first.",
      verb: "Detach",
      run: () => send("POST", `/volumes/${disk.volume}/actions/detach`, {}, { key }),
    });
  };
  return h(
    Button,
    { not: not || forbidden("volumes:write"), label: `Detach ${disk.name}`, onClick: detach },
    "Detach",
  );
}

/** @param {{vm: VmView, disk: DiskSpec, not: string}} props */
function Remove({ vm, disk, not }) {
  const remove = () => {
    const key = newKey();
    ask({
      title: `Remove ${disk.name} from ${vm.name}?`,
      text:
        "All data on the disk is deleted. Update the guest's /etc/fstab first: the device names " +
        "of later disks will change.",
      typed: disk.name,
      verb: "Remove",
      run: () => send("DELETE", `/vms/${vm.id}/disks/${segment(disk.name)}`, undefined, { key }),
    });
  };
  const why = not || (vm.status.phase === "Stopped" ? "" : "shut the VM down first");
  return h(Button, { not: why, label: `Remove ${disk.name}`, onClick: remove }, "Remove");
}

/** @param {{vm: VmView, not: string}} props */
function CdDrives({ vm, not }) {
  const { cdroms } = vm.spec;
  const isFull = cdroms.length >= CDROMS_MAX && cdroms.every((each) => each.image);
  /** @param {string} image */
  const eject = (image) => {
    const key = newKey();
    return attempt(`Eject ${image}`, () =>
      send("POST", `/vms/${vm.id}/cdroms/actions/eject`, { image }, { key }),
    );
  };
  return h(
    Card,
    {
      title: "CD drives",
      actions: h(
        Button,
        {
          not: not || (isFull ? "all drives are in use: eject a CD first" : ""),
          onClick: () => void openDialog((close) => h(InsertDialog, { vm, close })),
        },
        "Insert CD",
      ),
    },
    cdroms.length
      ? h(
          "ul",
          { class: "vm-drives" },
          cdroms.map(({ image }, index) =>
            h(
              "li",
              { key: index },
              h("span", null, image ?? h("span", { class: "quiet" }, "empty")),
              image &&
                h(Button, { not, label: `Eject ${image}`, onClick: () => eject(image) }, "Eject"),
            ),
          ),
        )
      : h("p", { class: "quiet" }, "No CD drives. To add one, stop the VM and insert a CD."),
  );
}

/** How full the file systems are, as the guest says. @param {{vm: VmView}} props */
function FileSystems({ vm }) {
  const isRunning = vm.status.phase === "Running";
  const { data } = useRead(isRunning ? `/vms/${vm.id}/guest` : null, [vm.revision]);
  if (!data?.filesystems.length) return null;
  return h(
    Card,
    { title: "Guest file systems" },
    h(
      "ul",
      { class: "vm-files" },
      data.filesystems.map((each) =>
        h(
          "li",
          { key: each.mountpoint },
          h("span", { class: "mono" }, each.mountpoint),
          each.total_bytes
            ? h(Meter, {
                value: each.used_bytes ?? 0,
                max: each.total_bytes,
                label: each.mountpoint,
                text: `${bytes(each.used_bytes ?? 0)} of ${bytes(each.total_bytes)}`,
              })
            : h("span", { class: "quiet" }, each.type),
        ),
      ),
    ),
  );
}
