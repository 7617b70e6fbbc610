"""Use cases of standbys: which VMs have one, their copies, and starts from them."""
