package local

import (
	"testing"

	"lictor/rpc/wire"
)

// A check counts as maintenance by its ID.
func TestMaintenanceInAnotherCase(t *testing.T) {
	for id, want := range map[string]string{
		wire.NodeMaint: wire.HealthMaint, "_NODE_MAINTENANCE": wire.HealthMaint, wire.ServiceMaintPrefix + "x": wire.HealthMaint,
		"_Service_Maintenance:X": wire.HealthMaint, " " + wire.NodeMaint: wire.HealthCritical, "": wire.HealthCritical,
	} {
		if got := effectiveState(&wire.HealthCheck{CheckID: id, Status: wire.HealthCritical}); got != want {
			t.Errorf("%q counts as %s, want %s", id, got, want)
		}
	}
}
