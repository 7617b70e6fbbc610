"""Tests the console's frame and the core's pages in Chromium."""
