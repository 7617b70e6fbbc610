"""Turns the untrusted bytes of a definition into text, XML and numbers."""

import codecs
import re
from typing import Optional
from xml.etree import ElementTree

from vault.importer.formats.described import Unfit
from vault.importer.formats.source_file import MIB, SourceFile

# An OVF with licence texts in many languages has a few hundred KiB.
BYTES_MAX = 4 * MIB
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
# As in XML's declaration, and in the line of a .vmx or a VMDK.
_DECLARED = re.compile(rb"""(?im)(?:^[ \t]*\.?|<\?xml[^>]{1,40})encoding *= *["']([\w-]{1,30})""")
# VMware on Windows means Microsoft's variants of these, which have more characters.
_CODE_PAGES = {"shift_jis": "cp932", "windows-31j": "cp932", "big5": "cp950", "gb2312": "gbk"}


def decode(content: bytes) -> str:
    """Return text with Unix line ends. Editors change the encoding and leave its declaration, so
    that counts only for bytes that are not UTF-8.
    """
    return re.sub(r"\r\n?", "\n", content.decode(_encoding(content), "replace"))


def _encoding(content: bytes) -> str:
    for mark, name in _BYTE_ORDER_MARKS:
        if content.startswith(mark):
            return name
    if b"\0" in content[:2]:
        return "utf-16-le" if content[0] else "utf-16-be"
    return encoding_of(content, declared_encoding(content))


def declared_encoding(content: bytes) -> str:
    """Return Python's name of the encoding that a file declares; cp1252 if it declares none."""
    declared = _DECLARED.search(content)
    name = declared.group(1).decode().lower() if declared else "cp1252"
    # VMware also writes ICU's names, such as windows-949-2000.
    page = re.match(r"windows-([0-9]{3,4})", name)
    return "cp" + page.group(1) if page else _CODE_PAGES.get(name, name)


def encoding_of(content: bytes, declared: str) -> str:
    """Return the first encoding that fits: UTF-8, or the declared one. Else it is cp1252."""
    for name in ("utf-8", declared):
        try:
            content.decode(name)
        except (ValueError, LookupError):
            continue
        return name
    return "cp1252"


def read_text(file: SourceFile) -> str:
    check_length(file.size)
    return decode(file.read(0, file.size))


def check_length(length: int) -> None:
    if length > BYTES_MAX:
        raise bad_definition(f"is larger than {BYTES_MAX // MIB} MiB")


def bad_definition(cause: str) -> Unfit:
    return Unfit("bad_definition", f"its definition {cause}: correct it, or export the VM again")


def parse_xml(text: str) -> ElementTree.Element:
    """Return a document's root, or raise Unfit. Names lose their namespaces, because products and
    versions differ in them.
    """
    check_length(len(text))
    # The parser takes a text with zeros for UTF-16, in which a DTD would get past the search.
    if re.search(r"<!(?:DOCTYPE|ENTITY)|\x00", text):
        raise bad_definition(
            "contains a DTD, entities or null bytes, which are not allowed in a VM definition"
        )
    text = re.sub(r"^<\?xml[^>]*>", "", text.lstrip("\ufeff \t\r\n"))
    try:
        root = ElementTree.fromstring(text.encode("utf-8", "replace"))
    except ElementTree.ParseError as error:
        raise bad_definition(f"is truncated or is not XML ({error})") from None
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
        element.attrib = {name.rpartition("}")[2]: value for name, value in element.items()}
    return root


def attribute(element: ElementTree.Element, path: str, name: str) -> str:
    found = element.find(path)
    return "" if found is None else found.get(name, "")


def child_text(element: ElementTree.Element, path: str) -> str:
    return (element.findtext(path) or "").strip()


def number(text: Optional[str], default: int = 0) -> int:
    """Return a decimal or hexadecimal number; ``default`` for no text, and 0 for any other."""
    digits = (text or "").strip().lower()
    if re.fullmatch(r"0x[0-9a-f]{1,12}", digits):
        return int(digits, 16)
    if re.fullmatch(r"[0-9]{1,16}", digits):
        return int(digits)
    return 0 if digits else default
