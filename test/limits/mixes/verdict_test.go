package mixes

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestVerdict(t *testing.T) {
	machines := pair{server: resources{512, 1024}, client: resources{256, 1024}}
	run := func(p program, client resources, watches, writes int) result {
		refused := errors.New("refused")
		return result{p, pair{resources{100, 100}, client}, []score{
			{load: "watches", served: watches, asked: 100, cause: refused},
			{load: "writes", served: writes, asked: 10, essential: true, cause: refused},
		}}
	}
	build, previous, consul := program{share: 1}, program{name: "previous", share: 1}, program{name: "Consul", share: 0.5}
	half, whole, tooMuch := resources{128, 512}, resources{256, 1024}, resources{257, 100}
	blamed := run(build, half, 99, 10)
	blamed.scores[0].cause = errBlamed

	for _, c := range []struct {
		name             string
		build, reference result
		want             string // a part of the only fault, or "" for none
	}{
		{"all are served", run(build, whole, 100, 10), run(consul, half, 100, 10), ""},
		{"too much memory", run(build, tooMuch, 100, 10), run(previous, tooMuch, 100, 10), "client used 257 MiB"},
		{"a write fails in both", run(build, half, 100, 9), run(previous, half, 100, 0), "writes: 1 of 10 failed"},
		{"a caller is blamed", blamed, run(previous, half, 0, 10), "caller was blamed"},
		{"the previous release fits", run(build, half, 99, 10), run(previous, whole, 100, 10), "previous serves 100"},
		{"the previous release is too large", run(build, half, 0, 10), run(previous, tooMuch, 100, 10), ""},
		{"Consul fits in half", run(build, half, 99, 10), run(consul, half, 100, 10), "Consul serves 100"},
		{"Consul needs more memory", run(build, half, 0, 10), run(consul, resources{129, 512}, 100, 10), ""},
		{"Consul needs more files", run(build, half, 0, 10), run(consul, resources{128, 513}, 100, 10), ""},
		{"both refuse about as many", run(build, half, 45, 10), run(previous, half, 50, 10), ""},
		{"this build refuses more", run(build, half, 44, 10), run(previous, half, 50, 10), "previous serves 50"},
		{"the reference was cut short", run(build, half, 0, 10), result{program: previous, peak: pair{client: tooMuch}}, ""},
	} {
		faults := append(judgeMemory(c.build, machines), judgeScores(c.build, []result{c.reference}, machines)...)
		if len(faults) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(faults), c.want) {
			t.Errorf("%s: the faults are %q, want %q:%s", c.name, faults, c.want, table([]result{c.build, c.reference}, machines))
		}
		if strings.Contains(c.want, "serves") && !c.build.leavesUnserved() {
			t.Errorf("%s: the reference would not have run", c.name)
		}
	}
}
