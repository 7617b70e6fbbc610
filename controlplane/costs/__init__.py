"""Works out what VMs and volumes cost, from the ledger and price lists. Pure."""
