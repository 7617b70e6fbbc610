"""Simulations of TPM states and UEFI variables."""
