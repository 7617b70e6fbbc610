"""Unit tests of ``controlplane/cluster_backup``."""
