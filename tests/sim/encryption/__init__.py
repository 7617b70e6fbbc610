"""Disk encryption in the random clusters: its workloads, its key server and its witness."""
