package acl_test

import (
	"testing"

	"lictor/agent/acl"
)

func TestStamp(t *testing.T) {
	t.Parallel()
	web := acl.Rule{Resource: acl.Service, Name: "web", Level: acl.Read, Policy: "a"}
	db := acl.Rule{Resource: acl.Service, Name: "db", Level: acl.Read, Policy: "b"}
	with := func(change func(*acl.Rule)) *acl.Caller {
		changed := web
		change(&changed)
		return acl.NewCaller("x", acl.Merge(acl.Deny, []acl.Rule{changed}, []acl.Rule{db}))
	}
	base := with(func(*acl.Rule) {})
	var report acl.Report
	report.Start()
	if known := report.Watch(base); known.Stamp() == known.AsUnknown().Stamp() {
		t.Error("in report mode, a deleted token keeps its stamp")
	}
	for name, row := range map[string]struct {
		caller *acl.Caller
		same   bool
	}{
		"another token, with the policies in another order": {acl.NewCaller("y", acl.Merge(acl.Deny, []acl.Rule{db}, []acl.Rule{web})), true},

		"another name of a policy": {with(func(r *acl.Rule) { r.Policy = "c" }), true},
		"another name":             {with(func(r *acl.Rule) { r.Name = "web2" }), false},
		"another level":            {with(func(r *acl.Rule) { r.Level = acl.Deny }), false},
		"another resource":         {with(func(r *acl.Rule) { r.Resource = acl.Node }), false},
		"a prefix":                 {with(func(r *acl.Rule) { r.Prefix = true }), false},
		"one policy less":          {acl.NewCaller("x", acl.Merge(acl.Deny, []acl.Rule{db})), false},
		"another default policy":   {acl.NewCaller("x", acl.Merge(acl.Write, []acl.Rule{web}, []acl.Rule{db})), false},
		"report mode":              {report.Watch(base), false},
		"no rules":                 {&acl.Caller{}, false},
	} {
		if got := row.caller.Stamp(); got == 0 || (got == base.Stamp()) != row.same {
			t.Errorf("%s: stamps %x and %x", name, base.Stamp(), got)
		}
	}
}
