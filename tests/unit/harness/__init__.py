"""Unit tests of the test tools: the runner, the lab, the benchmarks."""
