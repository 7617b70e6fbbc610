"""Tests of ``agent/pools``."""
