"""Changes rules, and takes the actions of event rules."""
