package health

import (
	"strings"
	"testing"

	"lictor/internal/limit"
)

// Each limit is a problem of its own, under its name. A client tells the cluster only of those that make it unhealthy.
func TestEveryLimitIsNamed(t *testing.T) {
	for _, name := range limit.Names() {
		d, _ := name.Describe()
		own := []Observation{{Symptom: AtLimit(name)}}
		problems := Agent{Name: "c1", Symptoms: own}.Problems()
		if len(problems) != 1 {
			t.Fatalf("%s: %+v", name, problems)
		}
		p := problems[0]
		if p.Limit != string(name) || !strings.Contains(p.Text, p.Limit) || p.Advice == "" || p.IsNotice() == d.HarmsOthers {
			t.Errorf("%s: %+v", name, p)
		}
		if announced := new(Announcement).Next(own, nil, 1, 0); (len(announced) > 0) != d.HarmsOthers {
			t.Errorf("%s: a client announces %v", name, announced)
		}
	}
	both := Agent{Name: "c1", Symptoms: []Observation{{Symptom: AtLimit(limit.Memory)}, {Symptom: "conns"}, {Symptom: "limit:of_a_later_release"}}}
	if problems := both.Problems(); len(problems) != 2 || problems[1].Limit != string(limit.HTTPConnsPerClient) {
		t.Errorf("two known limits at one agent: %+v", problems)
	}
}
