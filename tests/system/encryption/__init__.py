"""Tests of disk encryption in the lab."""
