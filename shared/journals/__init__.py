"""Journals of sagas, which the records of their operations store."""
