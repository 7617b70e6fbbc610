"""Implements `novacron demo`: a simulated cluster with sample data and six months of history.

The cluster starts with its clock in the past (``clock.py``). Each module of ``topics`` lists what
administrators did and when. ``builder.py`` moves the clock from step to step and sends their
requests to the API, so records, events, backups and the ledger come from the normal code. Only the
load of the guests is generated (``load.py``, ``usage.py``).
"""
