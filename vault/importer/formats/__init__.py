"""Reads the definitions and disk headers of other products' VMs, on the machine that has them.

All input is untrusted. The code needs only the standard library of Python 3.6.
"""
