package gossip

import (
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"
)

// Each row has the facts during 20 intervals, and a letter for each reason that is due: lists, unannounced or servers.
func TestReconnectSchedule(t *testing.T) {
	type running = [numReconnectReasons]bool
	letters := map[reconnectReason]string{listsDiffer: "l", joinUnannounced: "u", serversFailed: "s"}
	for name, row := range map[string]struct {
		facts reconnectFacts
		want  string
	}{
		"a lone server":         {reconnectFacts{numAlive: 1, isServer: true}, ""},
		"a client has joined":   {reconnectFacts{numAlive: 5, announcedJoin: true}, "lss"},
		"a client restarts":     {reconnectFacts{numAlive: 5}, "uss"},
		"members come late":     {reconnectFacts{numAlive: 5, age: announceJoinWindow}, "lss"},
		"listed as leaving":     {reconnectFacts{numAlive: 5, isServer: true, mustAnnounceJoin: true}, strings.Repeat("u", 20)},
		"the search hangs":      {reconnectFacts{numAlive: 5, running: running{serversFailed: true}}, "u"},
		"a push/pull hangs":     {reconnectFacts{numAlive: 5, running: running{listsDiffer: true}}, "ss"},
		"an announcement hangs": {reconnectFacts{mustAnnounceJoin: true, running: running{joinUnannounced: true}}, "ss"},
		"a simulation":          {reconnectFacts{numAlive: 5, isSimulation: true}, "ss"},
	} {
		var s reconnectSchedule
		got := ""
		for range 20 {
			for _, r := range s.due(row.facts) {
				got += letters[r]
			}
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

// A letter is a member that is alive, has failed or has left.
func TestWhomToContact(t *testing.T) {
	statuses := map[rune]serf.MemberStatus{'a': serf.StatusAlive, 'f': serf.StatusFailed, 'l': serf.StatusLeft}
	many, most := strings.Repeat("f", 100), strings.Repeat("f", maxRejoin)
	for _, row := range []struct {
		reason   reconnectReason
		others   string
		inSample bool
		want     string
	}{
		{listsDiffer, "lfaa", false, "a"},
		{joinUnannounced, "lfaa", false, "a"},
		{joinUnannounced, "lf", true, ""},
		{serversFailed, "flf", true, "ff"},
		{serversFailed, "ffa", true, ""},
		{serversFailed, many, true, most},
		{serversFailed, many, false, ""},
		{encryptionChanged, "aflf", true, "ff"},
		{encryptionChanged, many, true, most},
		{encryptionChanged, many, false, ""},
	} {
		var others []Member
		for _, letter := range row.others {
			others = append(others, Member{Name: string(letter), Status: statuses[letter]})
		}
		got := ""
		for _, m := range row.reason.whomToContact(others, func(int) bool { return row.inSample }) {
			got += m.Name
		}
		if got != row.want {
			t.Errorf("%+v: got %q", row, got)
		}
	}
}
