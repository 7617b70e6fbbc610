"""Routers, floating IPs and load balancers for overlay networks."""
