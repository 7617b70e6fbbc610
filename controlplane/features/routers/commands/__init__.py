"""The commands of routers, floating IPs and load balancers."""
