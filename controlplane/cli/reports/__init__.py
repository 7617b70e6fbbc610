"""Answers GraphQL queries in the client, from the lists of the API."""
