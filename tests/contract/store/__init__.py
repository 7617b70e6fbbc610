"""The contract of the store: the model against real etcd."""
