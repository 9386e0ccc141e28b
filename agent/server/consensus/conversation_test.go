package consensus_test

import (
	"compress/gzip"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
)

// testdata/conversation.jsonl.gz has what a leader of Consul 1.21.4 sent to a new follower, and what the follower
// answered: a refusal, a snapshot, entries and heartbeats. At the end the leader gives the leadership away.
func TestALeaderOfConsulFeedsThisServer(t *testing.T) {
	t.Parallel()
	file, err := os.Open("testdata/conversation.jsonl.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	plain, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		state := fsm.New(hclog.NewNullLogger())
		s := newNetwork(t).start("80f22456-03e2-d9c0-22bb-ba8890258e39", t.TempDir(), func(c *consensus.Config) {
			c.FSM, c.CheckEntry, c.CheckSnapshot, c.Encode = state, fsm.CheckEntry, fsm.CheckSnapshot, state.Encode
		})
		conns := map[int]net.Conn{}
		lines, last := json.NewDecoder(plain), uint64(0)
		for n := 1; ; n++ {
			var line struct {
				Conn    int
				Kind    string
				Request struct{ Hex string }
				Answer  struct {
					Error  string
					Fields struct {
						Success, NoRetryBackoff bool
						Term, LastLog           uint64
					}
				}
			}
			if err := lines.Decode(&line); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			conn := conns[line.Conn]
			if conn == nil {
				ours, theirs := net.Pipe()
				t.Cleanup(func() { ours.Close() })
				s.Accept(theirs)
				conn, conns[line.Conn] = ours, ours
			}
			request, err := hex.DecodeString(line.Request.Hex)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := conn.Write(request); err != nil {
				t.Fatalf("line %d, %s: %v", n, line.Kind, err)
			}
			var refusal string
			var got raft.AppendEntriesResponse // has the fields of all answers
			in := codec.NewDecoder(conn, &codec.MsgpackHandle{})
			if err := errors.Join(in.Decode(&refusal), in.Decode(&got)); err != nil {
				t.Fatalf("line %d, %s: %v", n, line.Kind, err)
			}
			want := line.Answer.Fields
			if line.Kind == "heartbeat" { // the other connection's entries may be there already
				want.LastLog = got.LastLog
			}
			if refusal != line.Answer.Error || got.Success != want.Success || got.Term != want.Term || got.LastLog != want.LastLog || got.NoRetryBackoff != want.NoRetryBackoff {
				t.Errorf("line %d, %s: the answer is %q %+v, want %q %+v", n, line.Kind, refusal, got, line.Answer.Error, want)
			}
			last = max(last, got.LastLog)
		}
		synctest.Wait()
		if _, e := state.State().KVSGet(nil, "talk/new3"); e == nil || string(e.Value) != "v3" {
			t.Errorf("the last key is %+v, %v", e, err)
		}
		if last != 373 {
			t.Errorf("the log ends with entry %d", last)
		}
	})
}
