"""The importer for vCenter and ESXi, which runs as a child of the vault, one for each order.

It takes the orders of ``vault/importer/main.py``. Only this process loads pyvmomi.
"""
