"""Tests the Ansible collection, upgrades, and the formats of earlier releases."""
