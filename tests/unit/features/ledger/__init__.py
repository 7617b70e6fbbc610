"""Unit tests of ``controlplane/features/ledger``."""
