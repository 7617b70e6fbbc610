"""Use cases of keys, and of the encryption of existing disks."""
