"""Carries messages: channels, gRPC, TLS, HTTP."""
