"""Workloads that read the files of backups."""
