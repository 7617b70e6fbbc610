"""The routes of the core, by topic; ``core.py`` lists them."""
