"""The `novacron` command: a client of the HTTP API, and the maker of a cluster's first files."""
