"""The commands for networks, security groups, routers, floating IPs and load balancers."""
