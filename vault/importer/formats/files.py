"""Finds the VMs in a directory: OVA, OVF, VMware's folders, other definitions, and bare disks."""

import collections
import os
import re
from typing import Dict, Iterable, List, Optional, Sequence, Set

from vault.importer.formats import bare_disks, libvirt_xml, losses, ovf, proxmox_conf, vmx
from vault.importer.formats.definition_text import bad_definition, decode, read_text
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.disk_children import SNAPSHOT_FOLDER, Children
from vault.importer.formats.disk_files import format_by_suffix
from vault.importer.formats.draft import Draft, printable
from vault.importer.formats.source_file import (
    Place,
    check_inside,
    decode_path,
    encode_path,
    exists,
    is_inside,
    open_file,
    real_path,
)
from vault.importer.formats.tar_members import list_members

DEPTH_MAX = 6
ENTRIES_MAX = 20000
VMS_MAX = 1000
_KINDS = {
    ".ova": "OVA",
    ".ovf": "OVF",
    ".vmx": vmx.KIND,
    vmx.TEMPLATE_SUFFIX: vmx.KIND,
    ".xml": libvirt_xml.KIND,
    ".conf": proxmox_conf.KIND,
}
# Other programs use these suffixes too.
_SIGNS = {
    libvirt_xml.KIND: re.compile(r"<domain\s[^<>]{0,500}type\s*="),
    proxmox_conf.KIND: re.compile(r"(?m)^[ \t]*(scsi|virtio|sata|ide)[0-9]+:"),
}
_SIGN_BYTES = 64 * 1024
_OTHER_ARCHIVES = {
    r"\.vma(\.(zst|gz|lzo))?$": "a Proxmox backup: unpack it on a Proxmox host (vma extract)",
    r"^tmp-disk-drive-.*\.raw$": "incomplete: let vma extract finish, or run it again",
    r"\.xva$": "an XCP-ng export: export the VM as OVA, or its disks as VHD",
    r"\.(ova|vmdk|vhdx?|vdi|qcow2|raw|img)\.(gz|xz|bz2|zst|zip)$": "compressed: unpack it",
}
# File servers keep old versions and deleted files in these, and in hidden folders.
_SKIPPED = ("lost+found", "#recycle", "#snapshot", "@eaDir", "@Recycle", "$RECYCLE.BIN")


def find(root: str, wanted: Sequence[str] = ()) -> List[Described]:
    """Return the VMs under ``root`` by key, or those whose key or name is ``wanted``.

    A wanted key can name several bare disks, which are then one VM.
    A folder that was not searched is listed like a VM, with the obstacle; with ``wanted``, only if
    one of those was not found. Raises Unfit if ``root`` itself cannot be read.
    """
    tree = _Tree(real_path(root))
    definitions = [key for key in tree.keys if _suffix(key) in _KINDS]
    if wanted and set(wanted) <= set(definitions):
        definitions = [key for key in definitions if key in wanted]
        candidates = []
    else:
        candidates = [key for key in tree.keys if _suffix(key) not in _KINDS]
    found: List[Described] = []
    # Definitions come first, because they tell which disks are not bare.
    for key in definitions + candidates:
        if len(found) >= VMS_MAX:
            tree.skip(
                ".", f"has more than {VMS_MAX} VMs: add its subdirectories as separate sources"
            )
            break
        found += _describe(tree, key)
    found.sort(key=lambda each: str(each.vm["key"]))
    if not wanted:
        return [*found, *tree.skipped.values()]
    found += _join_disks(tree, wanted, found)
    found = [each for each in found if each.vm["key"] in wanted or each.vm["name"] in wanted]
    names = {each.vm[field] for each in found for field in ("key", "name")}
    return found if names >= set(wanted) else [*found, *tree.skipped.values()]


def _join_disks(tree: "_Tree", wanted: Sequence[str], found: List[Described]) -> List[Described]:
    """Return a VM for each wanted key with several disks, if its first one is there."""
    bare = {each.vm["key"] for each in found if each.vm["kind"] == bare_disks.KIND}

    def check(key: str) -> None:
        if key not in bare:
            raise Unfit(
                "missing", f"{key} is missing, or belongs to a definition: specify another disk"
            )
        tree.check_is_newest(key)

    splits = ((key, key.split(bare_disks.KEY_SEPARATOR)) for key in dict.fromkeys(wanted))
    keys = [key for key, disks in splits if len(disks) > 1 and disks[0] in bare]
    return [bare_disks.describe(key, tree.root, tree.names, check) for key in keys]


def _suffix(key: str) -> str:
    return os.path.splitext(key)[1].lower()


class _Tree:
    """``keys`` are the relative paths of all files; ``names`` has the entries of each folder."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.keys: List[str] = []
        self.names: Dict[str, List[str]] = {}
        self.skipped: Dict[str, Described] = {}
        self.claimed: Set[str] = set()
        self._children: Optional[Children] = None
        self._children_in: Dict[str, Children] = {}
        self._left = ENTRIES_MAX
        folders = collections.deque([""])
        while folders and self._left >= 0:
            folder = folders.popleft()
            try:
                folders.extend(self._list(folder))
            except OSError as error:
                cause = f"cannot be read ({error.strerror}): check its path and permissions"
                if not folder:
                    raise Unfit("unreadable", f"{root} {cause}") from None
                self.skip(folder, cause, "unreadable")
        if self._left < 0:
            self.skip(
                ".",
                f"has more than {ENTRIES_MAX} files: add its subdirectories as separate sources",
            )

    def _list(self, folder: str) -> Iterable[str]:
        """Record a folder's entries, and return the folders among them. Links are not followed."""
        is_folder = {}
        with os.scandir(encode_path(self.path(folder))) as entries:
            for entry in entries:
                self._left -= 1
                # Half a folder could lack a lock file, a snapshot or a definition.
                if self._left < 0:
                    return []
                is_folder[decode_path(entry.name)] = entry.is_dir(follow_symlinks=False)
        names = self.names[folder] = sorted(is_folder)
        shown = [name for name in names if not name.startswith(".") and name not in _SKIPPED]
        self.keys += [os.path.join(folder, name) for name in shown if not is_folder[name]]
        folders = [os.path.join(folder, name) for name in shown if is_folder[name]]
        folders = [each for each in folders if not each.endswith(".lck")]
        if folders and folders[0].count("/") >= DEPTH_MAX:
            self.skip(
                folder,
                f"has directories nested more than {DEPTH_MAX} deep: add it as a separate source",
            )
            return []
        return folders

    def path(self, key: str) -> str:
        return os.path.normpath(os.path.join(self.root, key))

    def skip(self, folder: str, cause: str, code: str = "too_many_files") -> None:
        if len(self.skipped) < VMS_MAX:
            error = Unfit(code, f"{self.path(folder)} {cause}")
            self.skipped[folder] = _refused(folder + "/", "folder", error)

    def below(self, folder: str) -> List[str]:
        """Return the files in a folder and in those in it, relative to the folder."""
        start = os.path.join(folder, "")
        return [key[len(start) :] for key in self.keys if key.startswith(start)]

    def claim(self, path: str) -> None:
        self.claimed.add(real_path(path))

    def check_is_newest(self, key: str) -> None:
        """Raise Unfit for a bare disk that would come over without the data of its snapshots."""
        folder = os.path.dirname(key)
        snapshots = os.path.join(folder, SNAPSHOT_FOLDER)
        if SNAPSHOT_FOLDER in self.names[folder] and snapshots not in self.names:
            raise Unfit(
                "unreadable",
                f"{self.path(snapshots)} may hold newer data for it, and was not searched: make "
                "that directory readable, or delete the VM's snapshots and the directory",
            )
        self._children = self._children or Children(self.root, self.keys)
        self._children.check_has_none(key)

    def child_beside(self, path: str) -> str:
        """Return a file in a disk's folder that names the disk as its parent; empty if none."""
        key = os.path.relpath(path, self.root)
        folder = os.path.dirname(key)
        if folder not in self._children_in:
            keys = (os.path.join(folder, name) for name in self.names.get(folder, ()))
            self._children_in[folder] = Children(self.root, keys)
        return self._children_in[folder].child_of(key)

    def find_beside(self, folder: str, named: str) -> str:
        """Return the file that was copied along with a definition, which has its old path."""
        name = re.split(r"[/\\]", named)[-1]
        # The raw copy of a volume, such as local-lvm:vm-100-disk-0, may have got a suffix.
        bases = (name, name.partition(":")[2] or name)
        for each in (each + suffix for each in bases for suffix in ("", ".raw", ".img")):
            if each in self.names[folder]:
                path = self.path(os.path.join(folder, each))
                self.claim(path)
                return path
        raise Unfit("missing", f"{bases[1]} is missing: put it into {self.path(folder)}")

    def find_for_vmx(self, folder: str, named: str) -> str:
        """Return a disk by the path that a .vmx has for it, or else by its name beside that."""
        path = self.path(os.path.join(folder, named.replace("\\", "/")))
        if not (is_inside(path, self.root) and exists(path)):
            try:
                return self.find_beside(folder, named)
            except Unfit:
                check_inside(path, self.root)
                raise
        self.claim(path)
        return path


def _refused(key: str, kind: str, error: Unfit) -> Described:
    draft = Draft(key, key, kind)
    draft.refuse(error)
    return draft.finish()


def _describe(tree: _Tree, key: str) -> List[Described]:
    """Return the VMs that a file stands for; most files stand for none."""
    kind = _KINDS.get(_suffix(key), "")
    try:
        found = _describe_definition(tree, key, kind) if kind else _describe_other(tree, key)
    except Unfit as error:
        found = [_refused(key, kind, error)]
    shown = printable(key)
    for each in found:
        if kind == libvirt_xml.KIND:
            each.vm["key"] = shown
        if each.vm["name"] in ("", shown, "vm-" + shown):
            each.vm["name"] = os.path.splitext(os.path.basename(shown))[0]
        for image in each.images.values():
            tree.claimed.update(map(real_path, image.paths))
            for child in filter(None, map(tree.child_beside, image.paths if kind else ())):
                each.vm["losses"].append(losses.NEWER_FILE.of(printable(child))._asdict())
    return found


def _describe_definition(tree: _Tree, key: str, kind: str) -> List[Described]:
    folder, root, place = os.path.dirname(key), tree.root, Place(tree.path(key))
    if kind == "OVA":
        return _describe_ova(tree, key)
    if kind in _SIGNS and not _has_sign(place, root, kind):
        return []
    with open_file(place, root) as file:
        text = read_text(file)
    if kind == "OVF":
        places = {name: Place(tree.path(os.path.join(folder, name))) for name in tree.below(folder)}
        return ovf.describe(key, kind, text, ovf.Package(root, places, tree.claim))
    if kind == vmx.KIND:
        names = tree.names[folder]
        return [vmx.describe(key, text, lambda name: tree.find_for_vmx(folder, name), root, names)]
    if kind == libvirt_xml.KIND:
        return [libvirt_xml.describe(text, lambda name: tree.find_beside(folder, name), root)]
    return [proxmox_conf.describe(key, text, lambda name: tree.find_beside(folder, name), root)]


def _has_sign(place: Place, root: str, kind: str) -> bool:
    with open_file(place, root) as file:
        start = decode(file.read_up_to(0, _SIGN_BYTES))
    # libvirt's record of a snapshot holds the domain as it was then.
    is_record = re.search(r"<domain(snapshot|checkpoint)", start) is not None
    return not is_record and _SIGNS[kind].search(start) is not None


def _describe_ova(tree: _Tree, key: str) -> List[Described]:
    with open_file(Place(tree.path(key)), tree.root) as file:
        members = list_members(file)
    names = [name for name in members if not os.path.basename(name).startswith("._")]
    first = next((name for name in names if _suffix(name) == ".ovf"), None)
    if first is None:
        raise bad_definition("is missing from the archive")
    with open_file(members[first], tree.root) as file:
        text = read_text(file)
    start = os.path.join(os.path.dirname(first), "")
    places = {name[len(start) :]: members[name] for name in names if name.startswith(start)}
    return ovf.describe(key, "OVA", text, ovf.Package(tree.root, places, tree.claim))


def _describe_other(tree: _Tree, key: str) -> List[Described]:
    path, (folder, name) = tree.path(key), os.path.split(key)
    for pattern, cause in _OTHER_ARCHIVES.items():
        if re.search(pattern, name.lower()):
            raise Unfit("unsupported", f"{path} is {cause}")
    if not format_by_suffix(name) or real_path(path) in tree.claimed:
        return []
    if bare_disks.is_part_of_disk(name, tree.names[folder]):
        return []
    return [bare_disks.describe(key, tree.root, tree.names, tree.check_is_newest)]
