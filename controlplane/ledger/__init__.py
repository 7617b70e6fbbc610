"""The ledger of what VMs and volumes have held: its days, their files, and who keeps them."""
