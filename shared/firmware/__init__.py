"""Boot code and UEFI variables that NovaCron gives to guests."""
