"""Plans moves that fix rule violations, balance the load, or free capacity. Pure."""
