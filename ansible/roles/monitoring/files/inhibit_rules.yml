---
# Generated from the alert rules by `.cache/venv/bin/python -m tests.reference`.
- source_matchers: ['alertname = NovaCronNodesSilent']
  target_matchers: ['alertname = NovaCronNodeSilent']
  equal: []
- source_matchers: ['alertname = NovaCronNoLeader']
  target_matchers: ['alertname = NovaCronStoreAtRisk']
  equal: []
- source_matchers: ['alertname = NovaCronStoreFull']
  target_matchers: ['alertname = NovaCronStoreFills']
  equal: []
- source_matchers: ['alertname = NovaCronPoolFull']
  target_matchers: ['alertname = NovaCronPoolFills']
  equal: [node, pool]
