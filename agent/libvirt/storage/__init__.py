"""Storage pools, volumes and images, and who uses a file."""
