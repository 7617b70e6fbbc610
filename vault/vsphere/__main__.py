"""Carries out one order at a vCenter or an ESXi host, and logs out."""

from vault.importer.main import main
from vault.vsphere.host import VsphereHost

if __name__ == "__main__":
    main(VsphereHost)
