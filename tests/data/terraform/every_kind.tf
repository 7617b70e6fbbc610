# One object of every kind; tests/integration/api/test_terraform.py applies this file.

resource "novacron_tenant" "it" {
  name   = "shop"
  quota  = { vms = 20 }
  budget = "100.50"
}

resource "novacron_user" "it" {
  name     = "ada"
  password = "correct horse battery staple"
  roles    = [{ role = "viewer", tenant = novacron_tenant.it.name }]
}

resource "novacron_service_account" "it" {
  name  = "ci"
  roles = [{ role = "viewer" }]
}

resource "novacron_api_key" "it" {
  name            = "deploy"
  service_account = novacron_service_account.it.name
  lifetime_s      = 86400
}

resource "novacron_identity_provider" "it" {
  name   = "jobs"
  issuer = "https://issuer.invalid"
  keys   = jsonencode({ keys = [{ kty = "OKP", crv = "Ed25519", kid = "a", x = "46qqeRXOubRJ0bpSiioouxpuAfkL2iRaLR2HaX0YomU" }] })
}

resource "novacron_flavor" "it" {
  name       = "small"
  vcpus      = 1
  memory_mib = 256
}

resource "novacron_ssh_key" "it" {
  name       = "ops"
  tenant     = novacron_tenant.it.name
  public_key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ops\n"
}

resource "novacron_image" "it" {
  name    = "debian-13"
  catalog = "debian-13"
}

resource "novacron_pool" "it" {
  name       = "fast"
  directory  = "/srv/fast"
  overcommit = 1.1
}

resource "novacron_network" "public" {
  name    = "public"
  uplink  = "wan"
  subnet  = "192.0.2.0/24"
  gateway = "192.0.2.1"
  first   = "192.0.2.10"
  last    = "192.0.2.50"
}

resource "novacron_router" "it" {
  name    = "edge"
  outside = novacron_network.public.id
}

resource "novacron_network" "it" {
  name    = "inside"
  overlay = true
  subnet  = "10.1.0.0/24"
  router  = novacron_router.it.name
}

resource "novacron_security_group" "it" {
  name  = "web"
  allow = ["tcp:443", "tcp:22@10.0.0.0/8", "tcp:80@web"]
}

resource "novacron_template" "it" {
  name   = "web"
  flavor = novacron_flavor.it.name
  labels = { from = "template" }
  spec = {
    disks = [{ name = "root", size_gib = 1, source = { image = novacron_image.it.name } }]
    nics  = [{ network = novacron_network.it.name, groups = [novacron_security_group.it.name] }]
  }
}

resource "novacron_vm" "it" {
  name       = "web-1"
  template   = novacron_template.it.name
  labels     = { tier = "web" }
  cloud_init = { user_data = "#cloud-config\npassword: guest-secret\n" }
}

resource "novacron_volume" "it" {
  name     = "data"
  size_gib = 1
  pool     = "shared"
  vm       = novacron_vm.it.id
}

resource "novacron_floating_ip" "it" {
  network    = novacron_network.public.name
  vm         = novacron_vm.it.name
  depends_on = [novacron_router.it]
}

resource "novacron_floating_ip" "twin" {
  count   = 2
  network = novacron_network.public.name
}

resource "novacron_load_balancer" "it" {
  name        = "web"
  floating_ip = novacron_floating_ip.twin[0].address
  port        = 443
  selector    = { tier = "web" }
  router      = novacron_network.it.router
}

resource "novacron_vm_group" "it" {
  name           = "workers"
  template       = novacron_template.it.name
  vm_group_count = 1
}

resource "novacron_schedule" "it" {
  name     = "office"
  labels   = { env = "dev" }
  start    = "07:00"
  shutdown = "19:00"
}

resource "novacron_standby" "it" {
  name   = "gold"
  labels = { tier = "gold" }
}

resource "novacron_placement_rule" "it" {
  name       = "anywhere"
  expression = "true"
  message    = "never shown"
}

resource "novacron_backup_target" "it" {
  name  = "main"
  vault = "v1"
  url   = "/backups"
}

resource "novacron_backup_plan" "it" {
  name    = "nightly"
  targets = [novacron_backup_target.it.name]
  labels  = { backup = "yes" }
  keep    = { daily = 7 }
}

resource "novacron_import_source" "it" {
  name     = "old"
  url      = "proxmox://root@pve1"
  target   = novacron_backup_target.it.id
  host_key = "ssh-ed25519 ${base64encode("proxmox://root@pve1")}"
}

resource "novacron_price_list" "it" {
  name        = "future"
  first_month = "2998-01"
  currency    = "EUR"
  vcpu_hour   = "0.010"
}

resource "novacron_silence" "it" {
  name       = "works"
  match      = { rule = "node_silent" }
  lifetime_s = 3600
}

# An address of this machine at which nothing listens.
variable "receiver" {}

resource "novacron_alert_route" "it" {
  name    = "pager"
  match   = { rule = "node_silent" }
  webhook = "https://${var.receiver}/in?key=route-secret"
}

resource "novacron_webhook" "it" {
  name    = "cmdb"
  url     = "https://${var.receiver}/in?key=url-secret"
  cluster = true
  kinds   = ["node.removed"]
}

resource "novacron_event_sink" "it" {
  name  = "logs"
  url   = "syslog://${var.receiver}"
  only  = "events"
  kinds = ["node.removed"]
}

resource "novacron_admission_rule" "it" {
  name       = "small"
  expression = "vm.spec.vcpus <= 8"
  message    = "Use fewer vCPUs"
  of_tenant  = novacron_tenant.it.name
}

resource "novacron_event_rule" "it" {
  name   = "rescue"
  on     = ["vm.io_failed", "vm.crashed"]
  action = "backup"
  target = novacron_backup_target.it.name
}
