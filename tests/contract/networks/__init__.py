"""The contracts of networks: the models against real libvirt, Open vSwitch and OVN."""
