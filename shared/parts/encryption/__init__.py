"""Parts of records and messages about encrypted disks."""
