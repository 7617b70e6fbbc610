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
SECURE_BOOT = Loss("Secure Boot", "the guest boots without it; what depends on it is off")
UEFI_VARIABLES = Loss(
    "its UEFI variables ({})",
    "it gets boot entries for the loaders of Windows and the common Linux systems; for any other, "
    "choose the file once in the firmware's menu",
)
PASSED_DEVICE = Loss("the passed-through device {}", "the guest runs without it")
SNAPSHOTS = Loss("its snapshots", "only the present state comes over; they stay at the source")
NEWER_FILE = Loss(
    "the data in {}, which lies over one of its disks",
    "if that is a snapshot which is newer than the definition, the VM comes over with old data: "
    "delete its snapshots, and copy it again",
)
CD = Loss("the medium {}", "its drive does not come over: add the ISO as an image if it is needed")
CLOUD_INIT = Loss(
    "its cloud-init drive",
    "cloud-init may take the guest for a new one, and reset its addresses and ssh host keys: "
    "create /etc/cloud/cloud-init.disabled in it first",
)
PORT = Loss("the connection of its {} port", "what is attached there is out of the guest's reach")
USB = Loss("its USB devices", "the guest runs without them, also without licence dongles")
SOUND = Loss("its sound card", "the guest has no sound")
SHARED_FOLDER = Loss(
    "the shared folder {}", "the guest cannot mount it, and may wait for it while it boots"
)
FIREWALL = Loss(
    "the firewall rules of its network cards", "its traffic is unfiltered until you set rules here"
)
RATE_LIMITS = Loss("its rate limits", "disks and cards are unlimited until you set limits here")
DISK_SERIAL = Loss(
    "the serial number of disk {}", "paths under /dev/disk/by-id change; UUIDs and labels stay"
)
DISK_IDS = Loss(
    "the names of its disks under /dev/disk/by-id",
    "they change here: make fstab, crypttab and ZFS go by UUID or label first, and run "
    "dpkg-reconfigure grub-pc afterwards on Debian and Ubuntu with BIOS",
)
CACHE_MODE = Loss(
    "the cache mode {}",
    "the node sets its own: the disk has a write cache that the guest must flush, as current "
    "systems do, and may be slower or faster",
)
IO_THREADS = Loss(
    "an I/O thread for each disk",
    "its disks share one here: measure a guest with several busy disks",
)
QUEUES = Loss(
    "the number of queues of card {}",
    "a virtio card gets its queues by the VM's vCPUs: check settings in the guest that name a "
    "number (ethtool -L)",
)
MTU = Loss(
    "the MTU of card {}",
    "the card has 1500 on a bridge, and the network's MTU on an overlay: set the MTU in the guest",
)
TEMPLATE = Loss(
    "its status as a template",
    "it becomes an ordinary VM, which import start boots; copies of all VMs leave it out",
)
NOT_BACKED_UP = Loss(
    "the disk {}, which the backup does not contain",
    "the guest runs without it: if it is needed, put its volume beside the definition",
)
UNUSED_DISK = Loss("the detached disk {}", "it is not copied: attach it first if it is needed")
QEMU_OPTIONS = Loss("its own options for QEMU", "devices and settings that they add are missing")
HOOK = Loss("its hook script", "nothing runs on the node when the guest starts or stops")
PENDING = Loss("its pending changes", "it comes over as it last ran, without them")
KERNEL = Loss(
    "the kernel that its host boots it with", "it starts only if its first disk has a boot loader"
)
PROPERTIES = Loss(
    "its vApp properties", "an appliance that reads its settings from them has to be set up by hand"
)
LINK_DOWN = Loss("the unplugged state of card {}", "the card is connected here")
TRUNK = Loss("the VLAN trunk of card {}", "the card is on one network here")
MAC = Loss(
    "the MAC address of card {}, which its definition lacks",
    "it gets a new one: DHCP reservations and rules that go by it no longer fit",
)
CARD_MODEL = Loss("the card model {}", "the guest gets an Intel card, and needs the driver e1000")
CARD_NAME = Loss(
    "the name of card {}",
    "Linux may call it otherwise here, and leave it without an address: make the guest's network "
    "settings match by MAC address first",
)
WINDOWS_ADDRESSES = Loss(
    "fixed addresses that are set in Windows",
    "Windows ties them to a card's model and place, and may use DHCP here: note them first, and "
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
