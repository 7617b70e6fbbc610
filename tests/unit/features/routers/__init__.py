"""Unit tests of routers, floating IPs and load balancers."""
