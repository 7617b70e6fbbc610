"""Describes exports, files of backups, and images that are made from VMs."""

from shared.catalog.entries import Audited, Routine

ENTRIES = (
    Routine("vm.exported", "was exported"),
    Audited("vm", "export download capture"),
    Routine("backup.exported", "was exported"),
    Audited("backup", "export download list_files download_files"),
)
