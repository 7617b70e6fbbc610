"""Words what does not come over with a VM, and what that means for its guest."""

from typing import NamedTuple


class Loss(NamedTuple):
    what: str
    means: str

    def of(self, detail: object) -> "Loss":
        """Return the loss with a detail in the place of ``{}``."""
        return Loss(self.what.format(detail), self.means)


TPM = Loss(
    "its TPM",
    "a disk that it unlocks (BitLocker, LUKS) asks for the recovery key at each start: have the "
    "key ready, and turn that protection off first",
)
TPM_STATE = Loss("its TPM ({})", TPM.means)
SECURE_BOOT = Loss(
    "Secure Boot", "the guest boots without it; features that depend on it are disabled"
)
UEFI_VARIABLES = Loss(
    "its UEFI variables ({})",
    "it gets boot entries for the loaders of Windows and the common Linux systems; for any other, "
    "choose the file once in the firmware's menu",
)
PASSED_DEVICE = Loss("the passed-through device {}", "the guest runs without it")
SNAPSHOTS = Loss(
    "its snapshots", "only the current state is imported; snapshots stay at the source"
)
NEWER_FILE = Loss(
    "the data in {}, an overlay of one of its disks",
    "if that is a snapshot which is newer than the definition, the VM is imported with old data: "
    "delete its snapshots, and copy it again",
)
CD = Loss("the medium {}", "its drive is not imported: add the ISO as an image if it is needed")
CLOUD_INIT = Loss(
    "its cloud-init drive",
    "cloud-init may treat the guest as a new instance, and reset its addresses and SSH host keys: "
    "create /etc/cloud/cloud-init.disabled in it first",
)
PORT = Loss(
    "the connection of its {} port", "the guest cannot access what is attached to that port"
)
USB = Loss("its USB devices", "the guest runs without them, including licence dongles")
SOUND = Loss("its sound card", "the guest has no sound")
SHARED_FOLDER = Loss(
    "the shared folder {}", "the guest cannot mount it, and may wait for it while it boots"
)
FIREWALL = Loss(
    "the firewall rules of its network cards", "its traffic is unfiltered until you set rules here"
)
RATE_LIMITS = Loss("its rate limits", "disks and NICs are unlimited until you set limits here")
DISK_SERIAL = Loss(
    "the serial number of disk {}", "paths under /dev/disk/by-id change; UUIDs and labels stay"
)
DISK_IDS = Loss(
    "the names of its disks under /dev/disk/by-id",
    "they change: use UUIDs or labels in fstab, crypttab and ZFS first, and run dpkg-reconfigure "
    "grub-pc afterwards on Debian and Ubuntu with BIOS",
)
CACHE_MODE = Loss(
    "the cache mode {}",
    "the node sets its own: the disk has a write cache that the guest must flush, as current "
    "systems do, and may be slower or faster",
)
IO_THREADS = Loss(
    "an I/O thread for each disk",
    "its disks share one thread: check the performance if several disks are busy",
)
QUEUES = Loss(
    "the number of queues of NIC {}",
    "a virtio NIC's queue count follows the vCPU count: check guest settings that set a fixed "
    "number (ethtool -L)",
)
MTU = Loss(
    "the MTU of NIC {}",
    "the NIC has MTU 1500 on a bridge, and the network's MTU on an overlay: set the MTU in the "
    "guest",
)
TEMPLATE = Loss(
    "its status as a template",
    "it becomes an ordinary VM, which import start boots; it is skipped when all VMs are copied",
)
NOT_BACKED_UP = Loss(
    "the disk {}, which the backup does not contain",
    "the guest runs without it: if it is needed, put its volume beside the definition",
)
UNUSED_DISK = Loss("the detached disk {}", "it is not copied: attach it first if it is needed")
QEMU_OPTIONS = Loss("its custom QEMU options", "devices and settings that they add are missing")
HOOK = Loss("its hook script", "nothing runs on the node when the guest starts or stops")
PENDING = Loss("its pending changes", "it is imported as it last ran, without them")
KERNEL = Loss("its direct kernel boot", "it starts only if its first disk has a boot loader")
PROPERTIES = Loss(
    "its vApp properties",
    "an appliance that reads its settings from them has to be set up manually",
)
LINK_DOWN = Loss("the disconnected state of NIC {}", "the NIC is connected after the import")
TRUNK = Loss("the VLAN trunk of NIC {}", "the NIC is connected to a single network")
MAC = Loss(
    "the MAC address of NIC {}, which its definition lacks",
    "it gets a new one: DHCP reservations and rules for the old address no longer match",
)
CARD_MODEL = Loss("the NIC model {}", "the guest gets an Intel NIC, and needs the e1000 driver")
CARD_NAME = Loss(
    "the name of NIC {}",
    "Linux may rename it, and leave it without an address: make the guest's network settings match "
    "by MAC address first",
)
WINDOWS_ADDRESSES = Loss(
    "static IP addresses set in Windows",
    "Windows ties them to a NIC's model and slot, and may fall back to DHCP: note them first, and "
    "set them again at the console",
)
LINUX_CONTROLLER = Loss(
    "its disk controller ({})",
    "it boots from SATA here. Debian and Ubuntu have the driver; RHEL and its rebuilds may not "
    "find their disk: boot their rescue entry once, and run dracut -f --regenerate-all",
)
WINDOWS_CONTROLLER = Loss(
    "its disk controller ({})",
    "it boots from SATA here. If Windows stops with INACCESSIBLE_BOOT_DEVICE, start it once in "
    "safe mode, which loads that driver",
)
