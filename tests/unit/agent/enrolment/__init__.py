"""Unit tests of ``agent/enrolment``."""
