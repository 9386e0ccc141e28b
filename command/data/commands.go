// Package data has the commands for what users store in the cluster: keys, the catalog, services, locks and watches. All of
// them use the HTTP API. The commands lock and watch run a child program, and stop the child before they end.
package data

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{
		kvGetCommand, kvPutCommand, kvDeleteCommand, kvExportCommand, kvImportCommand,
		catalogDatacentersCommand, catalogNodesCommand, catalogServicesCommand,
		servicesRegisterCommand, servicesDeregisterCommand, maintCommand,
		lockCommand, watchCommand,
	}
}
