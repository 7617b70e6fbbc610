"""Commands about accounts at cloud providers."""
