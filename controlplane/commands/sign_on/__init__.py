"""Changes identity providers, and records the sign-ons of their people and programs."""
