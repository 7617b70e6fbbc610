"""Records that have a key in etcd, besides those in ``shared/model.py``."""
