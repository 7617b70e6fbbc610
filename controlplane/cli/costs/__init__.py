"""Commands about price lists and costs."""
