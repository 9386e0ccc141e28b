package agent

import (
	"testing"

	"lictor/command/clitest"
)

func TestEventCarriesItsFilters(t *testing.T) {
	f := &clitest.FakeAgent{}
	got := clitest.Run(t, f, nil, "event", "-name=d", "-node=^web", "-service=s", "-tag=v1", "-datacenter=dc2", "the payload")
	if got.Status != 0 || f.EventDC != "dc2" || f.Event.Name != "d" || f.Event.NodeFilter != "^web" ||
		f.Event.ServiceFilter != "s" || f.Event.TagFilter != "v1" || string(f.Event.Payload) != "the payload" {
		t.Errorf("%+v: %+v", got, f.Event)
	}
}
