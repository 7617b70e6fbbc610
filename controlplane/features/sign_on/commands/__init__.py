"""The commands of single sign-on."""
