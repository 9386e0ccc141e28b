package data_test

import (
	"testing"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// Any member can ask the agents for their needs, and name the server that gets them.
func TestNeedsAreForwardedOnlyInReportMode(t *testing.T) {
	var report acl.Report
	e, _ := servertest.WithAccess(t, access.Settings{Report: &report})
	req := &wire.ACLNeedsRequest{Server: "other", Needs: []wire.ACLNeed{{Token: "secret"}}}
	servertest.Refused(t, e, wire.MethodACLNeeds, req, "this server is not in report mode")
	report.Start()
	servertest.Refused(t, e, wire.MethodACLNeeds, req, wire.ErrNoServers.Error())
}
