"""Captures a VM's disks for its standby, and keeps the copies of other nodes' VMs.

Must not decide when a copy is made, which copies count, or whether a VM starts from one.
"""
