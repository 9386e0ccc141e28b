package security

import (
	"testing"

	"lictor/command/clitest"
)

func TestAuthorityMembers(t *testing.T) {
	const get = "GET /v1/authority/members"
	const roster = `[{"Node":"s1","Server":true,"HadCAKey":true,"Status":"alive","Joined":"2026-12-21T05:00:00Z"},` +
		`{"Node":"web","Status":"down","OtherNames":["image","x\u001b"],"Expires":"2027-01-20T05:00:00Z"}]`
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "table", Args: clitest.Words("authority members"), Answers: map[string]string{get: roster}, Out: "" +
			"Node  Type    Status  Had CA key  Joined                Expires               Other names\n" +
			"s1    server  alive   yes         2026-12-21 05:00 UTC  -                     \n" +
			"web   client  down    no          -                     2027-01-20 05:00 UTC  image, x\\x1b\n"},
		{Name: "empty", Args: clitest.Words("authority members"), Answers: map[string]string{get: "[]"}, ErrOut: "~The roster is empty"},
		{Name: "JSON", Args: clitest.Words("authority members -format=json"), Answers: map[string]string{get: "[]"}, Out: "[]\n"},
		{Name: "an error", Args: clitest.Words("authority members"), Status: 1, ErrOut: "Error listing the roster: boom\n"},
	})
}
