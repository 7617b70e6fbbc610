"""The controller for Kubernetes: Nodes, Services of type LoadBalancer, and custom resources.

It is also installed alone, as ``novacron_kubernetes``. So it imports only the SDK and itself, each
with ``from``, which the wheel's build renames.
"""
