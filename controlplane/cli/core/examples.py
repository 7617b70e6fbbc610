"""Lists the examples that ``--help`` and docs/cli.md show. A test parses each of them."""

from __future__ import annotations

# By command: the purpose of each example, and its arguments.
EXAMPLES = {
    "vm create": {
        "Create a VM from a template": "web-1 --template web",
        "Create a VM from a cloud image": (
            "web-1 --image debian-13 --vcpus 2 --memory 2GiB --nic prod --ssh-key ops"
        ),
        "Run a container image, with a disk for its data": (
            "shop --image web --memory 256MiB --disk data=5GiB --mount data:/srv"
        ),
        "Install from an ISO image onto an empty disk": (
            "db-1 --cdrom netinst --vcpus 4 --memory 8GiB --disk root=40GiB --nic prod"
        ),
        "Create a test VM for eight hours": "test-1 --template web --for 8h",
        "Compare the price at a cloud": "web-9 --template web --cloud amazon --dry-run",
        "Queue a batch job": "job-1 --template render --once --no-wait",
    },
    "admission-rule create": {
        "Report VMs without an owner": "owner \"'owner' in vm.labels\" --message 'Name an owner'",
    },
    "admission-rule check": {"List VMs without a backup plan": "'size(vm.backup.plans) > 0'"},
    "admission-rule set": {"Refuse new violations": "owner --mode deny"},
    "admission-rule exempt": {
        "Exempt a VM": "owner web-1 --until 2027-03-01 --reason 'is being retired'"
    },
    "violations": {
        "Fail a CI job if a VM of any tenant violates a rule": "--all-tenants --fail",
        "Export one rule's report": "--rule owner --csv",
    },
    "event-rule create": {
        "Drain a node whose hardware is failing": (
            "failing --on alert.fired --if \"event.data.rule == 'hardware_failing'\" --do drain"
        ),
    },
    "cloud create": {
        "Test the credentials of an AWS account": (
            "amazon aws://eu-central-1 --key-file keys.csv --dry-run"
        ),
        "Connect an OpenStack project": (
            "ovh openstack://auth.example.net/v3 --region GRA --key-file clouds.yaml"
        ),
    },
    "cloud set": {
        "Map the names that a template uses": (
            "amazon --map image:debian-13=ami-0abc --map flavor:m.small=t3.small "
            "--map network:lan=subnet-1/sg-2"
        ),
        "Let a tenant spend 200 a month": "amazon --limit web=200",
        "Allow changes again after a restore": "amazon --read-only off",
    },
    "cloud adopt": {
        "Adopt two instances, by ID and by name": "amazon i-0abc shop-eu --tenant web",
        "Adopt all instances": "amazon --all --tenant web",
    },
    "apply": {
        "Show what would change": "-f infra --dry-run",
        "Apply the files, and allow the shutdown that a resize needs": "-f infra --stop web-1",
        "Export what exists": "--write infra",
    },
    "vm ls": {
        "List the VMs on one node": "--node n1",
        "Watch the VMs that have a label": "--label tier=web --watch",
    },
    "vm show": {"Print all fields, for a script": "web-1 -o json"},
    "vm start": {"Start two VMs": "web-1 web-2"},
    "vm shutdown": {"Give the guest five minutes to shut down": "db-1 --deadline 5m"},
    "vm rm": {"Delete two VMs without confirmation": "test-1 test-2 --yes"},
    "vm clone": {"Clone a VM from a snapshot": "web-1 web-2 --snapshot before-upgrade"},
    "vm console": {"Open the screen for a VNC viewer": "web-1 --vnc --port 5901"},
    "vm label": {"Set the label tier and remove the label owner": "web-1 web-2 tier=web owner-"},
    "vm set": {
        "Resize a stopped VM": "web-1 --vcpus 4 --memory 8GiB",
        "Resize a running VM at its next start": "web-1 --memory 8GiB --next-start",
        "Update a container VM": "shop --image web-2 --env MODE=live --restart",
        "Postpone its expiry": "test-1 --for 3d",
    },
    "vm grow-disk": {"Grow the root disk to 40 GiB": "web-1 root 40GiB"},
    "vm limit-disk": {
        "Throttle a disk": "db-1 data --iops 500 --mib-per-s 50",
        "Remove its IOPS limit": "db-1 data --iops 0",
    },
    "vm move-disk": {
        "Move one disk": "web-1 root --pool fast",
        "Empty a pool, with a bandwidth limit": "--from-pool old --pool fast --mib-per-s 50",
    },
    "vm migrate": {
        "Migrate a VM to node n2": "web-1 --to n2",
        "Show where the scheduler would move it": "web-1 --dry-run",
    },
    "vm snapshot take": {
        "Take a snapshot before an upgrade": "web-1 before-upgrade",
        "Also save the running guest": "db-1 before --memory",
    },
    "vm snapshot revert": {
        "Power a VM off, roll it back and start it": "web-1 before-upgrade --restart",
        "Roll a stopped VM back": "web-1 before-upgrade",
    },
    "vm nic add": {"Add a NIC with a static address": "web-1 prod=10.0.4.17"},
    "vm nic set": {
        "Filter a NIC with two security groups": "web-1 prod --group web --group ssh",
        "Show what other groups would cut off": "web-1 prod --group web --dry-run",
    },
    "node drain": {"Empty a node for maintenance": "n1 --reason 'new memory'"},
    "node uncordon": {"End the maintenance": "n1"},
    "node accept-fault": {"Keep using a disk with bad sectors": "n1 ZC1A2B3C"},
    "node join-token": {"Create the token for a new node": "--node n4"},
    "node power set": {
        "Set up fencing over IPMI": "n1 --device fence_ipmilan,address=10.0.0.11,user=admin"
    },
    "capacity fit": {"Count how many more VMs of a flavor fit": "--flavor m.large"},
    "cost show": {"Show this month's ten most expensive VMs": "--by vm --limit 10"},
    "price-list create": {
        "Set prices for vCPUs and memory": (
            "base --from 2027-01 --currency EUR --vcpu-hour 0.01 --memory-gib-hour 0.005"
        )
    },
    "cluster certificate set": {
        "Order a certificate from Let's Encrypt": "--acme --agree-tos",
        "Upload a certificate": "--cert fullchain.pem --key privkey.pem",
    },
    "cluster rebalance": {
        "Preview load balancing, including VMs with local disks": "--copy-disks --dry-run"
    },
    "image upload": {
        "Upload a cloud image": "debian-13 debian-13-generic-amd64.qcow2",
        "Upload an ISO image": "netinst debian-13-netinst.iso",
    },
    "image import": {
        "Download an image from the catalog": "debian-13",
        "Download an image from a web server": (
            "debian-13 https://images.example.com/debian-13.qcow2"
        ),
        "Pull a container image": "web oci://registry.example.net/shop/web:1.4",
    },
    "volume create": {"Create a volume in the pool fast": "orders --size 100GiB --pool fast"},
    "volume recover": {
        "Recover a volume after a restore": "volume-06b4qk06sdlhfe3ilar275u6a6.qcow2 orders"
    },
    "volume attach": {"Attach a volume to a VM": "orders db-1"},
    "network create": {
        "Use VLAN 20 on the nodes' bridge br0": "prod --bridge br0 --vlan 20",
        "Create an overlay network behind a router": "app --router edge",
        "Offer outside addresses to routers": (
            "public --uplink wan --subnet 192.0.2.0/24 --first 192.0.2.100 --last 192.0.2.199"
        ),
    },
    "network set": {
        "Attach an overlay network to a router": "app --router edge",
        "Keep tenants away from the storage network": "public --closed 10.0.8.0/24",
    },
    "security-group create": {
        "Allow HTTP(S), and SSH from a subnet": "web --allow tcp:80,443 --allow tcp:22@10.0.0.0/8",
        "Allow only the VMs of another group": "db --allow tcp:5432@web --allow-out none",
    },
    "security-group set": {
        "Open a port": "web --allow tcp:8080",
        "Show what closing a port would cut off": "web --revoke tcp:80 --dry-run",
        "Allow only DNS and HTTPS out": "web --replace --allow-out udp:53 --allow-out tcp:443",
    },
    "router create": {"Let VMs out through the network public": "edge --outside public"},
    "router set": {"Move the outside traffic to node n2": "edge --gateway n2"},
    "floating-ip create": {"Make a VM reachable from outside": "public --vm web-1"},
    "floating-ip set": {"Move an address to another VM": "192.0.2.101 --vm web-2"},
    "load-balancer create": {
        "Spread HTTPS over the VMs that have a label": (
            "web --on 192.0.2.102 --port 443 --to app=web --check 5s"
        ),
        "Spread HTTP over the ready members of a VM group": (
            "web --on 192.0.2.102 --port 80 --vm-group web --check 5s"
        ),
        "Forward port 2222 to one VM": (
            "ssh --on 192.0.2.102 --port 2222 --to role=bastion --target-port 22"
        ),
    },
    "load-balancer set": {"Switch to the VMs of a new release": "web --to app=web --to release=2"},
    "vm-group create": {
        "Run five web servers": "web --template web --count 5 --ready http:80/health",
        "Autoscale over racks": "web --template web --min 2 --max 10 --spread rack",
    },
    "vm-group set": {
        "Preview a rolling update": "web --image debian-13-2 --dry-run",
        "Autoscale by CPU use": "web --min 2 --max 10 --target-cpu 60",
    },
    "schedule create": {
        "Run test VMs only by day": "office --label env=dev --start 07:00 --shutdown 19:00",
        "Keep hourly snapshots": "hourly --label db=yes --snapshot --every 1h --keep 24",
        "Grow a VM group for a peak": "morning --vm-group web --from 07:45 --to 10:00 --min 6",
    },
    "schedule skip": {"Keep a VM running tonight": "office web-1"},
    "pool create": {
        "Use a directory on some nodes": "fast --directory /tank/vms --node-label disk=ssd",
        "Use Ceph RBD": "ceph --ceph mon1,mon2,mon3 --ceph-pool vms --key-file novacron.keyring",
    },
    "pool set": {"Enable thin provisioning": "default --overcommit 2 --keep-free 5%"},
    "ssh-key add": {"Add your own public key from ~/.ssh": "ops"},
    "flavor create": {"Define a VM size": "m.large --vcpus 2 --memory 4GiB --root 20GiB"},
    "template create": {
        "Define a template for web servers": "web --flavor m.large --image debian-13 --nic prod"
    },
    "backup run": {"Back up a VM now": "web-1"},
    "backup ls": {"List the backups of a VM, with their IDs": "--vm web-1"},
    "backup restore": {
        "Restore as a new VM": "BACKUP --name web-1-old",
        "Overwrite the disks of an existing VM": "BACKUP --over web-1",
    },
    "backup verify": {"Verify a backup and test that it boots": "BACKUP --boot"},
    "backup target create": {"Store backups in a directory on the vault": "main /srv/backups/main"},
    "backup plan create": {
        "Back up production VMs every night": "nightly --target main --label env=prod --at 01:00"
    },
    "standby create": {"Replicate all VMs that have a label": "db --label role=db"},
    "standby start": {"Show which data a failover would lose": "db-1 --dry-run"},
    "import source create": {
        "Connect a Proxmox VE host": "old proxmox://root@pve1 --target main",
        "Connect a vCenter": "vc vsphere://importer@vsphere.local@vc1 --password-file pw",
    },
    "import copy": {"Copy a VM, and map its bridge to a network": "old web --network vmbr0=prod"},
    "alert route create": {"Send alerts by email": "ops --mail ops@example.com"},
    "alert silence": {
        "Silence a node's alerts for four hours": "--node n3 --for 4h --comment 'new memory'"
    },
    "webhook create": {
        "Send all VM events to a URL": "cmdb https://cmdb.example.com/novacron --kind 'vm.*'"
    },
    "login": {
        "Log in with a password": "--endpoint https://10.0.0.1:8443 --ca ca.crt --user ada",
        "Log in with single sign-on (SSO)": "--provider company",
    },
    "me add-login": {"Link your account to an identity provider": "company"},
    "user create": {"Create a user who logs in with SSO": "ada --login company:00u1ab2c"},
    "user grant": {"Grant a role in the tenant web": "ada operator --in web"},
    "cell join-token": {
        "Let a hub's users be viewers here, and share a tenant": "--at-most viewer --same web"
    },
    "cell join": {"See which names both clusters have": "rome TOKEN --hub-name berlin --dry-run"},
    "tenant create": {"Create a tenant with a quota": "web --set vms=20 --set memory=128GiB"},
    "tenant quota": {"Change a quota": "web --set vms=10 --set memory=64GiB"},
    "service-account trust": {
        "Let a repository's CI jobs log in": "ci github --claim repository=acme/infra --in web"
    },
    "api-key create": {
        "Create a key that expires in 90 days": "deploy --service-account ci --in web --ttl 90d"
    },
    "identity-provider create": {
        "Connect Active Directory": "office --ldap ldaps://dc1.corp.test --base DC=corp,DC=test"
    },
    "identity-provider set": {"Replace the client secret": "company --client-secret-file secret"},
    "identity-provider grant": {
        "Grant a role to the provider's group ops": "company ops operator --in web"
    },
    "api": {"List the first two VMs": "GET 'vms?limit=2'"},
}


def examples_of(path: str) -> list[tuple[str, str]]:
    """Return the purpose and command line of each example for a path such as ``novacron vm ls``."""
    examples = EXAMPLES.get(path.partition(" ")[2], {})
    return [(purpose, f"{path} {arguments}") for purpose, arguments in examples.items()]
