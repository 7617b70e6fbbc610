"""Tests the console's pages and dialogs about encrypted disks."""
