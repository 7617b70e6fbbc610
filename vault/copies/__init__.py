"""Directs the engines that copy targets to buckets, and that recover targets from there."""
