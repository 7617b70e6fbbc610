# One object of each kind, with dependents before what they need, and in unusual spellings.
vm:
  - name: db
    template: base
    flavor: small
    labels: {role: db}
    description: Orders
    protected: true
    cloud_init: {user_data: "#cloud-config\n{}\n"}
    spec:
      disks: [{name: root, size_gib: 12, source: {image: debian}}]
      nics:
        - {network: inner, groups: [web], mac: 52-54-00-AB-CD-EF}
      placement: {anti_affinity: [{group: db}]}
      guest: {ssh_keys: [ops]}
volume: [{name: data, size_gib: 5, vm: db}]
standby: [{name: copies, labels: {role: none}, keep: 2, compress: true}]
vm-group: [{name: proxies, template: base, count: 2, ready: "http:80", times: {settle_s: 5}, cloud_init: {user_data: "#cloud-config\n{}\n"}}]
load-balancer: [{name: front, floating_ip: 203.0.113.21, port: 443, selector: {role: web}}]
floating-ip:
  - {address: 203.0.113.20, network: public, vm: db}
  - {address: 203.0.113.21, network: public}
template:
  - name: base
    flavor: small
    labels: {tier: base}
    spec: {disks: [{name: root, source: {image: debian}}], nics: [{network: lan}]}
flavor: [{name: small, vcpus: 1, memory_mib: 512, root_gib: 10}]
image: [{name: debian, catalog: debian-13, protected: true}]
network:
  - {name: inner, overlay: true, subnet: 10.7.0.0/24, router: edge}
  - {name: lan, bridge: br0, vlan: 10, subnet: 10.0.10.0/24, gateway: 10.0.10.1, dns: [10.0.10.1]}
  - {name: six, bridge: br0, vlan: 11, subnet: "fd00:0:0:0::/64"}
  - {name: fw, bridge: br0, trunk: "30-39,10", guarded: false}
  - {name: behind, nat: true}
  - {name: public, uplink: wan, subnet: 203.0.113.0/24, first: 203.0.113.10, last: 203.0.113.99}
router: [{name: edge, outside: public}]
security-group:
  - {name: web, allow: [TCP:443, tcp:443-443, "tcp:22@10.0.0.1", any@admin], allow_out: []}
  - {name: admin, allow: [tcp:1-65535@web]}
ssh-key:
  - name: ops
    public_key: |
      ssh-ed25519   AAAAC3NzaC1lZDI1NTE5AAAAIAXzpJ54+Od3//L7HKGxr/u+7mKl3MAeu1hSmUUTqcIM ops
tenant: [{name: shop, quota: {vms: 0, vcpus: 8}, budget: 100.50}]
user: [{name: ada, password: {from: env PASSWORD}, disabled: true, roles: [{role: operator, tenant: shop}]}]
service-account: [{name: deploy, tenant: shop, roles: [{role: viewer, tenant: shop}]}]
api-key: [{name: ci, tenant: shop, service_account: deploy, addresses: [10.0.0.0/8]}]
placement-rule: [{name: any, expression: "true", message: Never shown}]
admission-rule: [{name: small, expression: vm.spec.vcpus <= 8, message: Use fewer vCPUs, of_tenant: shop}]
event-rule: [{name: rescue, on: [vm.io_failed, vm.crashed], action: backup, target: main}]
pool: [{name: fast, directory: /tank/vms/, overcommit: 2}]
silence: [{name: works, match: {severity: warning}, lifetime_s: 3600}]
alert-route:
  - {name: chat, webhook: {from: env CHAT_URL}, form: chat}
  - {name: pager, webhook: "https://pager.example.com/in?key=1"}
webhook: [{name: cmdb, url: "https://cmdb.example.com/in?key=1", kinds: [vm.*]}]
event-sink: [{name: logs, url: "syslog://logs.example.com", only: audit}]
backup-target: [{name: main, url: /srv/backups}]
backup-plan:
  - name: nightly
    targets: [main]
    tenants: [shop]
    paused: true
    schedule: {at: [22:00, 01:00], days: [sunday, monday]}
import-source: [{name: pve1, url: "proxmox://root@pve1/", host_key: ssh-ed25519 cHJveG1veDovL3Jvb3RAcHZlMQ==, networks: {vmbr0: lan}}]
price-list: [{name: later, first_month: 2099-01, currency: EUR, vcpu_hour: 0.010}]
identity-provider: [{name: sso, issuer: "https://sso.example.com", client_id: novacron, client_secret: {from: env PASSWORD}}]
schedule:
  - {name: office, labels: {env: dev}, start: 07:00, shutdown: 19:00, days: [friday, monday]}
  - {name: hourly, labels: {env: dev}, snapshot: true, every_s: 3600, keep: 6}
