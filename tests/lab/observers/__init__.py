"""Records what really runs in a lab, independently of the product."""
