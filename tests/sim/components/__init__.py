"""Simulated nodes, replicas, etcd and networks, and the ports that lead to them."""
