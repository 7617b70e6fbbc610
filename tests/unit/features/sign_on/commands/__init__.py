"""Unit tests of ``controlplane/features/sign_on/commands``."""
