"""Tests of `novacron graphql` against a simulated cluster."""
