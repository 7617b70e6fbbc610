"""Tests imports from vSphere against govmomi's simulator."""
