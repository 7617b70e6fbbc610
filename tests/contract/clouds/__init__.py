"""The contract of cloud providers: the simulated one against moto and Nova."""
