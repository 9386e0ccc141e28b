package ui

import (
	"fmt"
	"image"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/members"
	"lictor/tlsutil"
)

// listedNodes returns the names in the list of nodes, separated by spaces.
func listedNodes(u *UI, query string) string {
	page := ask(u, near, "GET", "nodes?"+query, nil, nil).Body.String()
	links := regexp.MustCompile(`href="/ui/nodes/(\w+)"`).FindAllStringSubmatch(page, -1)
	return strings.Join(convert(links, func(link []string) string { return link[1] }), " ")
}

func TestListOfNodes(t *testing.T) {
	u, a := pagesOf(t, small())
	a.answers["GET /v1/internal/ui/nodes"] = `[
		{"Node":"c1","Address":"192.0.2.2","Meta":{"rack":"7","consul-version":"1.2.3"},"Services":[{"Service":"web"}],"Checks":[{"CheckID":"serfHealth","Status":"passing"}]},
		{"Node":"ancient","Address":"192.0.2.9","Checks":[{"CheckID":"serfHealth","Status":"critical"}]},
		{"Node":"printer","Address":"198.51.100.1"},
		{"Node":"s1","Address":"192.0.2.1","Services":[{"Service":"consul"}],"Checks":[{"CheckID":"serfHealth","Status":"passing"}]}]`
	for query, want := range map[string]string{
		"": "ancient s1 c1 printer", "q=PRINT": "printer", "q=192.0.2.": "ancient s1 c1", "q=1.2.3": "c1", "q=client": "ancient c1", "q=server": "s1",
		"q=rack%3D7+web": "c1", "q=rack+printer": "", "status=bad": "ancient",
	} {
		if got := listedNodes(u, query); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
}

// Raft and the catalog have forgotten the server, and gossip counts it as left.
func TestEachListOfServersNamesALostOne(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	a.answers["GET /v1/health/failing"] = `{"Lost":{"Servers":[{"Node":"old"}]}}`
	for _, page := range []string{"", "cluster", "nodes", "nodes/old"} {
		w := ask(u, near, "GET", page, nil, nil)
		wants(t, w, "old has been lost; no other server may fail", "will not come back: <code>lictor force-leave old")
		lacks(t, w, "Agents that have left")
	}
	lacks(t, ask(u, near, "GET", "nodes/c1", nil, nil), "has been lost")
	wants(t, ask(u, near, "GET", "cluster?dc=dc2", nil, nil), "on an agent in dc2: <code>lictor force-leave")
}

func TestFromALockToItsHolder(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	a.answers["GET /v1/kv/lock"] = `[{"ModifyIndex":7,"Session":"abc"}]`
	wants(t, ask(u, near, "GET", "keys/lock", nil, nil), "Locked by session <code>abc</code>")
	a.answers["GET /v1/session/info/abc"] = `[{"ID":"abc","Name":"backup","Node":"c1","TTL":"30s","LockDelay":15000000000,"Behavior":"delete","NodeChecks":["serfHealth"]}]`
	a.answers["GET /v1/session/node/c1"] = a.answers["GET /v1/session/info/abc"]
	wants(t, ask(u, near, "GET", "keys/lock?dc=dc2", nil, nil), `<a href="/ui/nodes/c1?dc=dc2#session-abc">backup on c1</a>`, "The session that holds the lock will lose it")
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), `id="session-abc"`, "backup", "within 30s", "if serfHealth fails", "deleted, and cannot be locked for 15s")
	lacks(t, ask(u, near, "GET", "nodes/c1", nil, nil), "locked no keys") // these servers do not tell

	a.answers["GET /v1/session/node/c1"] = `[{"ID":"a","LockedKeys":[]},{"ID":"b","LockedKeys":["jobs/a b"` + strings.Repeat(`,"x"`, keysPerSession) + `]}]`
	wants(t, ask(u, near, "GET", "nodes/c1?dc=dc2", nil, nil), "It has locked no keys", `<a href="/ui/keys/jobs/a%20b?dc=dc2">jobs/a b</a>`, "and 1 more key")
}

func TestDayOfTheCertificate(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	for _, issued := range []bool{false, true} {
		day := members.Day(time.Date(2031, 3, 5, 13, 0, 0, 0, time.UTC))
		tag := members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Strict, Role: "client", NotAfter: day, Issued: issued}
		a.answers["GET /v1/agent/members"] = fmt.Sprintf(`[{"Name":"c1","Status":1,"Tags":{"role":"node",%q:%q}}]`, members.EncryptionTag, tag.String())
		wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "5 Mar 2031")
	}
}

func TestLabelsDoNotOverlap(t *testing.T) {
	var points []point
	for i := range 20 { // a crowd, and one at each edge
		points = append(points, point{Name: fmt.Sprint("client-", i), X: 200 + i*3, Y: 150 + i%3})
	}
	points = append(points, point{Name: "at-the-left-edge", X: mapEdge, Y: mapEdge}, point{Name: "at-the-right-edge", X: mapWidth - mapEdge, Y: 300},
		point{Name: "server", X: 230, Y: 151, Server: true})
	placeLabels(points)
	var boxes []image.Rectangle
	for _, p := range points {
		if p.Label == nil {
			if !strings.HasPrefix(p.Name, "client") {
				t.Errorf("%s has no label", p.Name)
			}
			continue
		}
		box := image.Rect(0, descent-lineHeight, len(p.Name)*letterWidth, descent).Add(*p.Label)
		if slices.ContainsFunc(boxes, box.Overlaps) || !box.In(image.Rect(0, 0, mapWidth, mapHeight)) {
			t.Errorf("the label of %s is at %v, and others are at %v", p.Name, box, boxes)
		}
		boxes = append(boxes, box)
	}
}

func TestListOfNodesShowsServiceChecks(t *testing.T) {
	u, a := pagesOf(t, small())
	node := func(name string, checks ...string) string {
		for i, c := range checks {
			checks[i] = fmt.Sprintf(`{"Node":%q,%s}`, name, c)
		}
		return fmt.Sprintf(`{"Node":%q,"Checks":[%s]}`, name, strings.Join(checks, ","))
	}
	const (
		alive       = `"CheckID":"serfHealth","Status":"passing"`
		webDown     = `"ServiceID":"web","ServiceName":"web","Name":"answers","Status":"critical","Output":"connection refused"`
		webResting  = `"CheckID":"_service_maintenance:web","ServiceID":"web","ServiceName":"web","Status":"critical","Notes":"deployment"`
		dbSlow      = `"ServiceID":"db","ServiceName":"db","Name":"latency","Status":"warning"`
		nodeResting = `"CheckID":"_node_maintenance","Status":"critical","Notes":"new disk"`
	)
	a.answers["GET "+nodesPath] = "[" + strings.Join([]string{node("well", alive), node("broken", alive, webDown), node("external", webDown),
		node("deploying", alive, webDown, webResting), node("slow", alive, webDown, webResting, dbSlow),
		node("resting", alive, webDown, nodeResting)}, ",") + "]"
	for query, want := range map[string]string{
		"": "broken external slow resting deploying well", "status=bad": "broken external", "status=fair": "slow", "status=planned": "resting",
		"status=good": "deploying well", "q=refused": "broken external", "q=critical": "broken external", "q=latency": "slow", "q=deployment": "slow deploying",
	} {
		if got := listedNodes(u, query); got != want {
			t.Errorf("%q finds %q, want %q", query, got, want)
		}
	}
	wants(t, ask(u, near, "GET", "nodes?q=broken", nil, nil),
		`<a href="/ui/services/web">web</a> <span class="bad">answers: critical</span>`, "connection refused")
}
