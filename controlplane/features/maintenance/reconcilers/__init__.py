"""The loops of the leader that advance maintenance."""
