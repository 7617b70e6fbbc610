"""Plans and makes the changes of VM groups and their members."""
