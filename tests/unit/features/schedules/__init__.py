"""Tests schedules."""
