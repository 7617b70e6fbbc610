"""Use cases about price lists, costs and budgets."""
