"""Commands for keys, and for the encryption of existing disks."""
