"""Plans moves that repair rules, even the load out, or make room. Pure."""
