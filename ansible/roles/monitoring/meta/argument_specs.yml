---
argument_specs:
  main:
    short_description: Prometheus and Alertmanager for a cluster
    description:
      - Sets up Debian's packages with NovaCron's alert rules, and the dashboards if Grafana is installed.
    options:
      monitoring_listen:
        description: The address at which Prometheus and Alertmanager listen, without a password.
        type: str
        default: 127.0.0.1
      monitoring_retention:
        description: How long Prometheus keeps metrics.
        type: str
        default: 90d
      monitoring_scrape_interval:
        description: How often replicas and agents are scraped.
        type: str
        default: 15s
      monitoring_evaluation_interval:
        description: How often the alert rules are checked.
        type: str
        default: 15s
      monitoring_receivers:
        description: Alertmanager receivers; the first is the default for alerts that match no route.
        type: list
        elements: dict
        default: []
      monitoring_routes:
        description: Alertmanager's routes to the other receivers.
        type: list
        elements: dict
        default: []
      monitoring_global:
        description: Alertmanager's global settings, such as those for email.
        type: dict
        default: {}
      monitoring_group_wait:
        description: How long the first message of a rule waits for more alerts.
        type: str
        default: 10s
      monitoring_group_interval:
        description: The time between two messages of a rule.
        type: str
        default: 1m
      monitoring_repeat_interval:
        description: How often a notification is repeated if nothing has changed.
        type: str
        default: 12h
      monitoring_alerts_max:
        description: How many alerts one message to a webhook may have.
        type: int
        default: 100
      monitoring_docs_url:
        description: The manual's URL, for runbook links in alerts; every replica serves the manual at C(/docs).
        type: str
        default: docs
      monitoring_scrape_configs:
        description: More jobs, as in Prometheus' C(scrape_configs).
        type: list
        elements: dict
        default: []
      monitoring_account:
        description: This machine's service account in NovaCron.
        type: str
      monitoring_pki_dir:
        description: Directory with the cluster's CAs and the initial admin token, on the first replica.
        type: path
        default: /etc/novacron/pki
  ca:
    short_description: Copies the CA certificate with which Prometheus verifies the replicas
