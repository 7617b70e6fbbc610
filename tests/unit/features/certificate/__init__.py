"""Tests of the public certificate."""
