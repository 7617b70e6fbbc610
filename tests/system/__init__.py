"""Tests of whole clusters in the lab (``tests/lab``)."""
