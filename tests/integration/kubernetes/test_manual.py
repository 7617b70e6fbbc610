"""The example of docs/kubernetes.md leads from an empty tenant to a Service with an address."""

import contextlib
import re

import pytest

from tests.source_tree import text
from tests.worlds.integration.declared import Team
from tests.worlds.integration.terraform import Terraform
from tests.worlds.kubernetes.site import Site

pytestmark = [pytest.mark.etcd, pytest.mark.long]

BLOCKS = dict(re.findall(r"```(hcl|yaml)\n(.*?)```", text("docs/kubernetes.md"), re.DOTALL))


def test_terraform_file_and_custom_resource_work_beside_the_controller(clusters, tmp_path):
    server, kubeconfig, login = clusters
    admin = Team(login, tmp_path / "admin")
    admin.run("image", "import", "debian-13")
    team = Team(login, tmp_path).in_new_tenant()
    variables = {name: value for name, value in team.environ.items() if name != "HOME"}
    terraform = Terraform("terraform", tmp_path, variables)
    terraform.write(BLOCKS["hcl"])
    terraform.apply()

    with contextlib.closing(Site(server, kubeconfig, team)) as site:
        site.service("web", "tcp:80")
        site.until_ready("Service", "web")
        secret = ("generic", "db-1", "--from-literal=user-data=#cloud-config\n")
        server.kubectl("create", "secret", *secret, "-n", "apps")
        server.kubectl("apply", "-f", "-", text=BLOCKS["yaml"])
        site.until_ready("Vm", "db-1")
        (rule,) = site.rules()

        terraform.apply()

        assert site.rules() == [rule]
        assert len(site.all("load-balancer")[0]["backends"]) == 3
