"""Commands about admission rules, their violations, and event rules."""
