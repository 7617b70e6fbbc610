"""Tests of disk encryption."""
