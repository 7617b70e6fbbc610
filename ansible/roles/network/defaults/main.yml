---
# Seconds after which a change is rolled back unless it has been confirmed.
network_rollback_s: 90
