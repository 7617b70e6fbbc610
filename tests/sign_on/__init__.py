"""Tests sign-on with real providers, directories and proxies; and has the tests' own provider."""
