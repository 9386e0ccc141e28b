package gossip

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"lictor/test/harness/library"
)

// The tests in this file compare what this package knows of memberlist and Serf with their source.

const (
	memberlistPath = "github.com/hashicorp/memberlist"
	serfPath       = "github.com/hashicorp/serf/serf"
)

// Our types of messages have the libraries' numbers, and our structs begin with their fields, in their order: see decode.
//
// What we rely on in Serf: the types and fields of its messages.
// Why: it believes every message, also one that prunes a live member or overflows its clocks.
//
// What we rely on in memberlist: the types and fields of its messages.
// Why: it shows no delegate an incarnation, and the highest one cannot be contradicted.
func TestMessagesOfTheLibraries(t *testing.T) {
	t.Parallel()
	type clockMsg struct{ LTime uint64 } // as guard reads it
	for path, ours := range map[string]struct {
		numbers map[string]int64
		structs map[string]any
	}{
		memberlistPath: {
			map[string]int64{
				"pingMsg": msgPing, "indirectPingMsg": msgIndirectPing, "ackRespMsg": msgAck, "suspectMsg": msgSuspect,
				"aliveMsg": msgAlive, "deadMsg": msgDead, "pushPullMsg": msgPushPull, "compoundMsg": msgCompound, "userMsg": msgUser,
				"compressMsg": msgCompressed, "encryptMsg": msgEncrypted, "hasCrcMsg": msgCRC, "errMsg": msgError, "hasLabelMsg": msgLabel,
				"maxEncryptionVersion": sealVersion, "nonceSize": nonceBytes, "maxPushStateBytes": maxFrame,
			},
			map[string]any{
				"pushPullHeader": pushHeader{}, "pushNodeState": pushState{}, "alive": aliveMsg{},
				"suspect": struct{ Incarnation uint32 }{}, "dead": deadMsg{},
			},
		},
		serfPath: {
			map[string]int64{
				"messageLeaveType": serfLeave, "messageJoinType": serfJoin, "messageUserEventType": serfUserEvent,
				"messageQueryType": serfQuery, "messageQueryResponseType": serfAnswer, "messageRelayType": serfRelay,
				"messageKeyRequestType": msgKeyRequest, "messageKeyResponseType": msgKeyResponse, "tagMagicByte": int64(encodeTags(nil)[0]),
			},
			map[string]any{
				"messageLeave": leaveIntent{}, "messagePushPull": serfState{}, "messageQuery": queryMsg{},
				"messageQueryResponse": answerMsg{}, "nodeKeyResponse": keyAnswer{},
				"messageJoin": joinIntent{}, "messageUserEvent": clockMsg{}, "userEvents": clockMsg{},
			},
		},
	} {
		source := library.Read(t, path)
		for name, number := range ours.numbers {
			if theirs := source.Number(t, name); theirs != number {
				t.Errorf("%s.%s is %d, and ours is %d", path, name, theirs, number)
			}
		}
		for name, value := range ours.structs {
			var fields []string
			for field := range reflect.TypeOf(value).Fields() {
				fields = append(fields, field.Name)
			}
			if theirs := source.Fields(t, name); !slices.Equal(theirs[:min(len(theirs), len(fields))], fields) {
				t.Errorf("%s.%s has the fields %s, and ours has %s", path, name, theirs, fields)
			}
		}
	}
}

// The log treats each line that it knows as it should, in the words that the libraries have.
//
// What we rely on in Serf and memberlist: the texts of their errors and log lines.
// Why: they have no error values, log normal steps as faults, and quote what users type.
func TestLogLinesOfTheLibraries(t *testing.T) {
	t.Parallel()
	lists, serfs := library.Read(t, memberlistPath), library.Read(t, serfPath)
	formats := slices.Concat(lists.Texts("Printf", "Errorf"), serfs.Texts("Printf"))
	// say fills in the one format of the libraries that has these words.
	say := func(words string, args ...any) string {
		t.Helper()
		found := slices.Compact(slices.DeleteFunc(slices.Clone(formats), func(f string) bool { return !strings.Contains(f, words) }))
		if len(found) != 1 {
			t.Fatalf("the texts of the libraries with %q are %q", words, found)
		}
		return fmt.Sprintf(found[0], args...)
	}
	const secret, dropped = "typed-by-mistake", ""
	refused, timeout := errors.New("connect: connection refused"), errors.New("i/o timeout")
	wrongKey := say("no installed keys")
	from := memberlist.LogAddress(&net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: 8301})
	refutedAlive := say("Refuting an alive", "n1", "127.0.0.1", 8301, []byte(secret), []byte{1}, []byte{1}, []byte{1})
	for _, row := range []struct {
		line    string
		running time.Duration
		level   string
		hidden  string
	}{
		{line: say("Shutdown without"), level: "info"},
		{line: say("Failed to re-join"), level: "info"},
		{line: say("Push/Pull with", "n2", refused), level: "info"},
		{line: say("Push/Pull with", "n2", timeout), level: "error"},
		{line: say("Push/Pull with", "n2", wrongKey), level: dropped},
		{line: say("Failed to send gossip", "127.0.0.2:8301", fmt.Errorf("write: %w", net.ErrClosed)), level: "info"},
		{line: say("Failed fallback", "", refused), level: "info"},
		{line: say("Failed fallback", "", "EOF"), level: dropped},
		{line: "[DEBUG] memberlist: " + say("failed to join", "127.0.0.2:8301", wrongKey), level: dropped},
		{line: say("Binding to public"), level: dropped},
		{line: refutedAlive, level: "info", hidden: "meta"},
		{line: say("Refuting a suspect", "n2"), level: "info"},
		{line: say("Refuting a dead", "n2"), level: "info"},
		{line: say("Refuting a dead", "n2"), running: rejoinTime, level: "warn"},
		{line: say("Failed push/pull merge", "Member 'n2' is refused", from), level: "debug", hidden: "from="},
		{line: say("Failed push/pull merge", timeout, from), level: "warn", hidden: "from="},
		{line: "[WARN] memberlist: " + say("failed to resolve %s", secret, timeout), level: "debug", hidden: secret},
		{line: say("TCP-first lookup", secret, timeout), level: "debug", hidden: secret},
		{line: say("messageUserEventType", secret), level: "debug", hidden: secret},
		{line: say("messageQueryType", secret), level: "debug", hidden: secret},
	} {
		var out bytes.Buffer
		l := testLink()
		l.encryption.Store(&encryption{keys: newKeys(keyA)})
		w := newLogWriter(hclog.New(&hclog.LoggerOptions{Output: &out, JSONFormat: true, Level: hclog.Trace}), l)
		w.started = time.Now().Add(time.Hour)
		if row.running > 0 {
			w.started = time.Now().Add(-row.running)
		}
		w.Write([]byte(row.line))
		var logged map[string]string
		if out.Len() > 0 {
			if err := json.Unmarshal(out.Bytes(), &logged); err != nil {
				t.Fatal(err)
			}
		}
		if logged["@level"] != row.level {
			t.Errorf("%s: the level is %q, want %q", row.line, logged["@level"], row.level)
		}
		if row.hidden != "" && strings.Contains(out.String(), row.hidden) {
			t.Errorf("%s: the log has %q: %s", row.line, row.hidden, &out)
		}
	}

	// A peer with memberlist's own encryption has these errors, and we send them to peers.
	ours := []string{errNoKeyHere.Error(), errPlaintext.Error(), errLabel.Error(), errUndecryptable.Error()}
	for _, r := range errorReasons {
		ours = append(ours, strings.TrimPrefix(r.text, say("remote error", "")))
	}
	for _, text := range ours {
		if !slices.ContainsFunc(formats, func(f string) bool { return strings.Contains(f, text) }) {
			t.Errorf("memberlist has no text with %q", text)
		}
	}
}
