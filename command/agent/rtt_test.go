package agent

import (
	"testing"

	"lictor/command/clitest"
)

func TestRTT(t *testing.T) {
	const lan = `[{"Node":"a","Segment":"","Coord":{"Vec":[0,0,0,0,0,0,0,0],"Height":0.0001}},{"Node":"b","Segment":"","Coord":{"Vec":[0.0003,0.0004,0,0,0,0,0,0],"Height":0.0001}},{"Node":"seg","Segment":"x","Coord":{"Vec":[0,0,0,0,0,0,0,0]}}]`
	const wan = `[{"Datacenter":"dc1","AreaID":"wan","Coordinates":[{"Node":"a","Coord":{"Vec":[0,0,0,0,0,0,0,0]}}]},{"Datacenter":"dc2","AreaID":"wan","Coordinates":[{"Node":"a","Coord":{"Vec":[0.01,0,0,0,0,0,0,0]}}]}]`
	self := `{"Config":{"NodeName":"a","Datacenter":"dc1"}}`
	answers := map[string]string{"GET /v1/coordinate/nodes": lan, "GET /v1/coordinate/datacenters": wan, "GET /v1/agent/self": self}
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "two", Args: clitest.Words("rtt a b"), Answers: answers, Out: "Estimated a <-> b rtt: 0.700 ms (using LAN coordinates)\n"},
		{Name: "one", Args: clitest.Words("rtt b"), Answers: answers, Out: "Estimated b <-> a rtt: 0.700 ms (using LAN coordinates)\n"},
		{Name: "wan", Args: clitest.Words("rtt -wan a.dc2 a.dc1"), Answers: answers, Out: "Estimated a.dc2 <-> a.dc1 rtt: 10.000 ms (using WAN coordinates)\n"},
		{Name: "wan, one", Args: clitest.Words("rtt -wan a.dc2"), Answers: answers, Out: "Estimated a.dc2 <-> a.dc1 rtt: 10.000 ms (using WAN coordinates)\n"},
		{Name: "unknown", Args: clitest.Words("rtt a zz"), Answers: answers, Status: 1, ErrOut: "~Could not find a coordinate for node \"zz\"\n"},
		{Name: "in another segment", Args: clitest.Words("rtt a seg"), Answers: answers, Status: 1, ErrOut: "~cannot be compared"},
		{Name: "wan without a datacenter", Args: clitest.Words("rtt -wan a"), Status: 1, ErrOut: "~must have the form NODE.DATACENTER"},
		{Name: "nothing", Args: clitest.Words("rtt"), Status: 1, ErrOut: "~One or two node names must be specified"},
		{Name: "an error", Args: clitest.Words("rtt a b"), Status: 1, ErrOut: "Error getting coordinates: Unexpected response code: 500 (boom)\n"},
	})
}
