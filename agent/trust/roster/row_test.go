package roster_test

import (
	"slices"
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

type row = wire.RosterRow

var earlier, later = time.Unix(1000, 0), time.Unix(2000, 0)

func TestIsMember(t *testing.T) {
	web := &row{Key: "k", Node: "renamed", CertName: "web", Since: later}
	for _, tc := range []struct {
		name       string
		row        *row
		revocation wire.Revocation
		want       bool
	}{
		{"no row", nil, wire.Revocation{Node: "db"}, false},
		{"an ended row", &row{Ended: true}, wire.Revocation{Node: "db"}, false},
		{"another machine is revoked", web, wire.Revocation{Node: "db", Time: later, Keys: list("other")}, true},
		{"revoked by key", web, wire.Revocation{Node: "db", Time: earlier, Keys: list("k")}, false},
		{"revoked by name", web, wire.Revocation{Node: "WEB", Time: later}, false},
		{"joined after the revocation", web, wire.Revocation{Node: "web", Time: earlier}, true},
	} {
		expect(t, tc.name, roster.IsMember(tc.row, list(&tc.revocation)), tc.want)
	}
}

func TestUpdate(t *testing.T) {
	names := func(first string, xs int, last ...string) []string {
		return slices.Concat(list(first), slices.Repeat(list("x"), xs), last)
	}
	a, full := row{Node: "a"}, row{Node: "a", OtherNames: names("old", 63)}
	clone := func(liveNames ...string) roster.Claim {
		return roster.Claim{Node: "b", OldNameAnswers: true, LiveNames: liveNames}
	}
	for _, tc := range []struct {
		name    string
		row     row
		claim   roster.Claim
		want    row
		refusal error
	}{
		{"the same name", a, roster.Claim{Node: "A", OldNameAnswers: true}, a, nil},
		{"a rename", a, roster.Claim{Node: "b"}, row{Node: "b", OtherNames: list("b")}, nil},
		{"a clone", a, roster.Claim{Node: "b", OldNameAnswers: true}, row{Node: "a", OtherNames: list("b")}, wire.ErrClone},
		{"a rename drops the oldest name", full, roster.Claim{Node: "b"}, row{Node: "b", OtherNames: names("x", 62, "b")}, nil},
		{"so does a clone", full, clone(), row{Node: "a", OtherNames: names("x", 62, "b")}, wire.ErrClone},
		{"a live name stays", full, clone("OLD"), row{Node: "a", OtherNames: names("old", 62, "b")}, wire.ErrClone},
		{"the present name stays", row{Node: "old", OtherNames: full.OtherNames}, clone(), row{Node: "old", OtherNames: names("old", 62, "b")}, wire.ErrClone},
		{"all names are live", full, clone("old", "x"), row{Node: "a", OtherNames: names("old", 63, "b")}, wire.ErrClone},
		{"too many live names", row{OtherNames: names("old", 1023)}, clone("old", "x"), row{OtherNames: names("x", 1022, "b")}, wire.ErrClone},
		{"a former name needs no room", full, roster.Claim{Node: "x"}, row{Node: "x", OtherNames: full.OtherNames}, nil},
		{"CAs add up", row{FormerCAs: list("2", "3")}, roster.Claim{HadCAs: list("1", "2")}, row{FormerCAs: list("1", "2", "3")}, nil},
	} {
		got, refusal := roster.Update(tc.row, tc.claim)
		expect(t, tc.name, got, tc.want)
		expect(t, tc.name, refusal, tc.refusal)
	}
}

func TestFind(t *testing.T) {
	rows := []*row{
		{Key: "1", Node: "web", CertName: "image", OtherNames: list("clone", "db", "web")},
		{Key: "2", Node: "db", CertName: "db", Server: true, Since: later},
		{Key: "3", Node: "db", CertName: "db", Since: earlier},
		{Key: "4", Node: "cache", CertName: "reused", FormerCAs: list("present")},
		{Key: "5", Node: "mail", CertName: "reused", FormerCAs: list("dropped")},
	}
	for _, tc := range []struct {
		name     string
		want     roster.Machine // the operator gives its first name
		hadCAKey bool
	}{
		{"an unknown name", roster.Machine{Names: list("nobody")}, false},
		{"the present name", roster.Machine{Names: list("WEB", "image"), Keys: list("1")}, false},
		{"the name in the certificate", roster.Machine{Names: list("image", "web"), Keys: list("1")}, false},
		{"the name of a clone", roster.Machine{Names: list("clone", "web", "image"), Keys: list("1")}, false},
		{"two rows, without a former holder", roster.Machine{Names: list("db"), Keys: list("2", "3"), Server: true, Since: later}, true},
		{"a shared name is left out", roster.Machine{Names: list("cache"), Keys: list("4"), FormerCAs: list("present")}, true},
		{"the key of a dropped CA", roster.Machine{Names: list("mail"), Keys: list("5"), FormerCAs: list("dropped")}, false},
	} {
		got := roster.Find(rows, tc.want.Names[0])
		expect(t, tc.name, got, tc.want)
		expect(t, tc.name, got.HadKeyOf(list("present")), tc.hadCAKey)
	}
}

func TestAway(t *testing.T) {
	rows := []*row{{Key: "new", Node: "web", CreateIndex: 2}, {Key: "old", Node: "WEB", CreateIndex: 1}, {Key: "off", Node: "db"}}
	expect(t, "away", roster.Away(rows, func(name string) bool { return name != "db" }), map[string]bool{"old": true, "off": true})
}

func TestAge(t *testing.T) {
	const age, limit = 100, 30
	for _, tc := range []struct {
		name   string
		row    row
		isAway bool
		want   row
		keep   bool
	}{
		{"back", row{AwaySince: 1}, false, row{}, true},
		{"first missed", row{}, true, row{AwaySince: age}, true},
		{"at the limit", row{AwaySince: 70}, true, row{AwaySince: 70}, true},
		{"past the limit", row{AwaySince: 69}, true, row{AwaySince: 69, Ended: true}, false},
		{"a server", row{AwaySince: 1, Server: true}, true, row{AwaySince: 1, Server: true, Ended: true}, true},
		{"a former server", row{AwaySince: 1, FormerCAs: list("ca")}, true, row{AwaySince: 1, FormerCAs: list("ca"), Ended: true}, true},
		{"gossip revives no row", row{Server: true, Ended: true}, false, row{Server: true, Ended: true}, true},
	} {
		got, keep := roster.Age(tc.row, tc.isAway, age, limit)
		expect(t, tc.name, got, tc.want)
		expect(t, tc.name, keep, tc.keep)
	}
}
