---
# The listen address of Prometheus (9090) and Alertmanager (9093). Neither requires a password: if other machines can
# reach this address, restrict access with a firewall or a proxy.
monitoring_listen: 127.0.0.1
# How long Prometheus keeps metrics.
monitoring_retention: 90d
# How often replicas and agents are scraped, and how often the rules are checked.
monitoring_scrape_interval: 15s
monitoring_evaluation_interval: 15s
# Alertmanager receivers. The first is the default for alerts that match none of monitoring_routes.
monitoring_receivers: []
# Alertmanager's routes: [{receiver: night, matchers: [severity="critical"]}].
monitoring_routes: []
# Alertmanager's global settings, such as those for email: {smtp_smarthost: "mail.example.com:587", smtp_from: ...}.
monitoring_global: {}
# Alerts are grouped by rule: the wait before a group's first notification, the interval between updates, and the
# repeat interval for alerts that are still firing.
monitoring_group_wait: 10s
monitoring_group_interval: 1m
monitoring_repeat_interval: 12h
# The maximum number of alerts per webhook message; the rest are only counted.
monitoring_alerts_max: 100
# The manual's URL, for runbook links in alerts. Every replica serves the manual: https://10.0.0.1:8443/docs.
# By default, alerts give the page's path in the repository.
monitoring_docs_url: docs
# More jobs for Prometheus, as in its scrape_configs.
monitoring_scrape_configs: []
# This machine's read-only service account in NovaCron.
monitoring_account: "{{ ('prometheus-' ~ inventory_hostname | lower)[:63] }}"
# The directory with the cluster's CAs and the initial admin token, on the first control plane machine.
monitoring_pki_dir: /etc/novacron/pki
