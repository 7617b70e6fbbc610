"""Simulates a target's copy in a bucket, without a cluster."""
