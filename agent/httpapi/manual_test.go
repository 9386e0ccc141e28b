package httpapi

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness/manual"
)

const manualPage = "reference/http-api.md"

// accessMarks has the words with which the manual marks the restricted routes.
var accessMarks = map[accessRule]string{
	anyone: "", localUsers: " (local)", operators: " (control)", operatorWrites: " (writes: control)", secrets: " (secret)", authority: " (authority)",
}

func TestManualRoutes(t *testing.T) {
	rows := [][]string{{"route", "needs", "purpose"}}
	var lastMethods string
	for _, r := range new(API).table() {
		if r.doc.about == "" {
			t.Errorf("%s has no description", r.path)
		}
		if strings.HasSuffix(r.path, "/") != (r.doc.name != "") {
			t.Errorf("%s: doc.name must be set if the path ends in a slash, and only then", r.path)
		}
		mark, known := accessMarks[r.access]
		if !known {
			t.Errorf("%s: accessMarks lacks its access", r.path)
		}
		methods, path, needs := strings.Join(r.methods, "/"), "`"+r.path+r.doc.name+"`", statedRights(t, r)+mark
		switch above := rows[len(rows)-1]; {
		case r.doc.about != asAbove:
			rows = append(rows, []string{methods + " " + path, needs, r.doc.about})
		case needs != above[1]:
			t.Errorf("%s needs %s, and cannot share a row that says %s", r.path, needs, above[1])
		case methods == lastMethods:
			above[0] += ", " + path
		default:
			above[0] += "; " + methods + " " + path
		}
		lastMethods = methods
	}
	manual.Table(t, manualPage, "routes", rows)
}

// statedRights returns the rights that the manual names for a route. They come from the column that enforces them, if that has them.
func statedRights(t *testing.T, r route) string {
	decidedElsewhere := r.right.by == serversDecide || r.right.by == handlerDecides
	if decidedElsewhere != (r.doc.needs != "") {
		t.Errorf("%s: doc.needs must be set if the servers or the handler decide, and only then", r.path)
	}
	switch {
	case r.right.by == everybodyMay, r.doc.needs == "none":
		return "none"
	case decidedElsewhere:
		return "`" + strings.ReplaceAll(r.doc.needs, " ", "`, `") + "`"
	}
	var levels []string
	for _, method := range r.methods {
		if method == http.MethodGet {
			levels = append(levels, "read")
		} else {
			levels = append(levels, "write")
		}
	}
	return "`" + r.right.resource.String() + ":" + strings.Join(slices.Compact(levels), "/") + "`"
}

func TestManualProblems(t *testing.T) {
	rows := [][]string{{"`Kind`", "meaning"}}
	for _, kind := range slices.Sorted(maps.Keys(wire.ProblemKinds)) {
		text := wire.ProblemKinds[kind]
		if kind.Severity() == wire.SeverityNotice {
			text = "Notice: " + text
		}
		rows = append(rows, []string{"`" + string(kind) + "`", text})
	}
	manual.Table(t, manualPage, "problems", rows)
}
