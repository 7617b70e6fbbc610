"""The content of the sample cluster: one module for each topic, listed in ``cluster.py``."""
