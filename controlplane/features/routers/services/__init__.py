"""The use cases of routers, floating IPs and load balancers."""
