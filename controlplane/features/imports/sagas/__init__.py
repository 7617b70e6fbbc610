"""The sagas of imports."""
