"""A certificate that browsers trust, for the public URL: uploaded, or ordered by ACME."""
