"""Records of disk encryption."""
