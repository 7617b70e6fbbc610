"""The records of routers, load balancers and firewalls."""
