"""Lists and downloads single files of backups; see README.md."""
