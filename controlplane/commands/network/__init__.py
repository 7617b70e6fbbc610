"""Rules for security groups and routers that commands, services and OVN's projection share."""
