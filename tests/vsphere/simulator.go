// Runs govmomi's simulator without VMs on a free port, and prints its address.
// Usage: simulator vcenter|esxi
package main

import (
	"fmt"
	"io"
	"net/url"
	"os"

	"github.com/vmware/govmomi/simulator"
	"github.com/vmware/govmomi/vim25/methods"
	"github.com/vmware/govmomi/vim25/mo"
	"github.com/vmware/govmomi/vim25/soap"
	"github.com/vmware/govmomi/vim25/types"
)

// AutoStart is a host's autostart manager, which the simulator lacks.
type AutoStart struct {
	mo.HostAutoStartManager
	host *simulator.HostSystem
}

// ReconfigureAutostart replaces the entries of the named VMs, and keeps all others.
func (manager *AutoStart) ReconfigureAutostart(request *types.ReconfigureAutostart) soap.HasFault {
	config := manager.host.Config.AutoStart
	for _, given := range request.Spec.PowerInfo {
		entries := []types.AutoStartPowerInfo{given}
		for _, entry := range config.PowerInfo {
			if entry.Key != given.Key {
				entries = append(entries, entry)
			}
		}
		config.PowerInfo = entries
	}
	return &methods.ReconfigureAutostartBody{Res: new(types.ReconfigureAutostartResponse)}
}

func main() {
	model := simulator.ESX()
	if os.Args[1] == "vcenter" {
		model = simulator.VPX()
		model.Cluster = 0
	}
	model.Machine = 0
	if err := model.Create(); err != nil {
		panic(err)
	}
	defer model.Remove()
	host := simulator.Map.Any("HostSystem").(*simulator.HostSystem)
	host.Config.AutoStart = new(types.HostAutoStartManagerConfig)
	manager := &AutoStart{host: host}
	manager.Self = *host.ConfigManager.AutoStartManager
	simulator.Map.Put(manager)
	model.Service.Listen = &url.URL{
		Host: "127.0.0.1:0", User: url.UserPassword("importer@vsphere.local", "s3cret & <more>"),
	}
	fmt.Println(model.Service.NewServer().URL.Host)
	io.Copy(io.Discard, os.Stdin)
}
