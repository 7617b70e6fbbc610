"""The contract of live migration: the model against two real libvirtds."""
