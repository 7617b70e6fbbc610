"""Load generators, baselines and single measurements that the benchmarks are made of."""
