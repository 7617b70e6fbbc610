"""The program of a helper guest. Its initrd has only the modules that ``main`` imports."""
