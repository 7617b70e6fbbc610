"""The services of costs."""
