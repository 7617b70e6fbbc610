"""The leader's loops for routers and load balancers."""
