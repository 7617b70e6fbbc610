"""Tests the features' pages in Chromium."""
