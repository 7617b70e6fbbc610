"""Unit tests of ``shared/parts``."""
