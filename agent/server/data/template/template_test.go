package template_test

import (
	"reflect"
	"strings"
	"testing"

	"lictor/agent/server/data/template"
	"lictor/rpc/wire"
)

func of(name, re, service string, tags ...string) *wire.PreparedQuery {
	return &wire.PreparedQuery{
		Name: name, Template: wire.QueryTemplate{Type: wire.TemplateNamePrefix, Regexp: re}, Service: wire.ServiceQuery{Service: service, Tags: tags},
	}
}

func TestGenerate(t *testing.T) {
	t.Parallel()
	geo := `^geo-db-(.*?)-([^\-]+?)$`
	for _, tc := range []struct {
		template *wire.PreparedQuery
		name     string
		want     string
	}{
		{of("geo-db", geo, "mysql-${match(1)}", "${match(2)}"), "geo-db-customer-primary", "mysql-customer primary"},
		{of("geo-db", geo, "${match(0)}", "${match(3)}", "${match(99999999)}"), "geo-db-customer-primary", "geo-db-customer-primary  "},
		{of("geo-db", geo, "x${match(0)}"), "geo-db-", "x"},
		{of("geo-db", "", "${name.full} ${name.prefix} ${name.suffix} ${match(0)}."), "geo-db-x", "geo-db-x geo-db -x ."},
		{of("", "", "${ name.full }${agent.segment}"), "web", "websegment"},
		{of("GEO-", "", "${name.suffix}"), "geo-Web", "Web"},
		{of("İ-", "", "${name.suffix}"), "i-web", "web"}, // lower case has fewer bytes
		{of("", "", "$${name.full} $ $x {a} ${name.full}$"), "web", "${name.full} $ $x {a} web$"},
		{of("", "", "${name.full}"), "${name.prefix}", "${name.prefix}"}, // what is inserted is not looked at again
		{of("", "^(.*)-near-self$", "${match( 1 )}"), "web-near-self", "web"},
	} {
		got, err := template.Generate(tc.template, tc.name, "segment")
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
			continue
		}
		if s := strings.Join(append([]string{got.Service.Service}, got.Service.Tags...), " "); s != tc.want {
			t.Errorf("%s for %s: %q, want %q", tc.template.Service.Service, tc.name, s, tc.want)
		}
		if err := template.Check(tc.template); err != nil {
			t.Errorf("%s: %v", tc.template.Service.Service, err)
		}
	}
}

// Every text of a service is a template, and the template itself stays as it is.
func TestEveryField(t *testing.T) {
	t.Parallel()
	text := "${name.full}"
	q := &wire.PreparedQuery{
		Name:     "w",
		Template: wire.QueryTemplate{Type: wire.TemplateNamePrefix, RemoveEmptyTags: true},
		Service: wire.ServiceQuery{
			Service: text, Near: text, Tags: []string{"", text, "!" + text, "${match(1)}"}, IgnoreCheckIDs: []string{text},
			NodeMeta: map[string]string{text: text}, ServiceMeta: map[string]string{"k": text},
			Failover: wire.QueryFailover{Datacenters: []string{text}, Targets: []wire.QueryFailoverTarget{{Datacenter: text}}},
		},
	}
	got, err := template.Generate(q, "web", "")
	if err != nil {
		t.Fatal(err)
	}
	want := wire.ServiceQuery{
		Service: "web", Near: "web", Tags: []string{"web", "!web"}, IgnoreCheckIDs: []string{"web"},
		NodeMeta: map[string]string{text: "web"}, ServiceMeta: map[string]string{"k": "web"},
		Failover: wire.QueryFailover{Datacenters: []string{"web"}, Targets: []wire.QueryFailoverTarget{{Datacenter: "web"}}},
	}
	if !reflect.DeepEqual(got.Service, want) {
		t.Errorf("%+v", got.Service)
	}
	if q.Service.NodeMeta[text] != text || q.Service.Failover.Targets[0].Datacenter != text || len(q.Service.Tags) != 4 {
		t.Errorf("the template has changed: %+v", q.Service)
	}
}

// What people write is not too complex.
func TestUsualExpressions(t *testing.T) {
	t.Parallel()
	for _, re := range []string{`^geo-db-(.*?)-([^\-]+?)$`, `^(.+)$`, `^([a-z0-9-]{1,63})\.([a-z0-9]{1,32})$`, `^(dev|stage|prod)-(.*)-(blue|green)$`,
		`^([a-z0-9-]{1,63})\.([a-z0-9-]{1,63})\.([a-z0-9-]{1,63})\.([a-z0-9-]{1,63})\.(.{1,255})$`} {
		if err := template.Check(of("", re, "${match(1)}")); err != nil {
			t.Errorf("%s: %v", re, err)
		}
	}
}

func TestCheck(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		template *wire.PreparedQuery
		want     string
	}{
		{of("", "(", "x"), "missing closing )"},
		{of("", "", "${name}"), "unknown variable ${name}"},
		{of("", "", "${match(-1)}"), "unknown variable"},
		{of("", "", "${match(1)"), `"${" without "}"`},
		{of("", "", "${match(one)}"), "unknown variable"},
		{of("", "", "${file(\"/etc/passwd\")}"), "unknown variable"},
		{of("", strings.Repeat("a", 2000), "x"), "2000 bytes"},
		{of("", "(a{1000}){1000}", "x"), "invalid repeat count"},
		{of("", strings.Repeat("[a-z]{500}", 10), "x"), "too complex"},
		{of("", strings.Repeat(".{0,1000}", 100), "x"), "too complex"},
		{of("", "(((a{9}){9}){9})(((b{9}){9}){9})", "x"), "too complex"},
	} {
		if err := template.Check(tc.template); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%.40s: %v, want %s", tc.template.Service.Service, err, tc.want)
		}
	}
}

// A short template cannot make a query that is as long as one likes.
func TestSizeIsBounded(t *testing.T) {
	t.Parallel()
	q := of("", "", "x")
	for range 1000 {
		q.Service.Tags = append(q.Service.Tags, "${name.full}")
	}
	if _, err := template.Generate(q, strings.Repeat("n", template.MaxName), ""); err == nil || !strings.Contains(err.Error(), "more than") {
		t.Errorf("%v", err)
	}
}

func FuzzGenerate(f *testing.F) {
	f.Add("geo-", "^geo-(.*)$", "${match(1)}-${name.suffix}", "geo-web")
	f.Add("", "", "$${${}$", "x")
	f.Add("İ", "(?i)i", "${name.suffix}", "i")
	f.Fuzz(func(t *testing.T, prefix, re, text, name string) {
		q := of(prefix, re, text, text, "!"+text)
		if template.Check(q) != nil || len(name) > template.MaxName {
			return
		}
		if _, err := template.Generate(q, name, ""); err != nil && !strings.Contains(err.Error(), "more than") {
			t.Errorf("it was fine when it was checked: %v", err)
		}
	})
}

func BenchmarkGenerate(b *testing.B) {
	q := of("geo-db", `^geo-db-(.*?)-([^\-]+?)$`, "mysql-${match(1)}", "${match(2)}")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := template.Generate(q, "geo-db-customer-primary", ""); err != nil {
			b.Fatal(err)
		}
	}
}

// The longest name and the most complex expressions that are allowed.
func BenchmarkWorst(b *testing.B) {
	for _, re := range []string{strings.Repeat("(a|a?)", 50) + "$", "(a?){80}b", "([a-z]{1,20}){10}[0-9]$"} {
		q := of("", re, "${match(1)}")
		if err := template.Check(q); err != nil {
			b.Fatal(re, err)
		}
		b.Run(re[:8], func(b *testing.B) {
			for b.Loop() {
				template.Generate(q, strings.Repeat("a", template.MaxName), "")
			}
		})
	}
}
