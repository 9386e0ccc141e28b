package access

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/test/harness"
)

const otherUser = 65534

// Another user of the machine may read the log only with a token of their own, also in report mode. The stream ends with that token.
func TestAnswersEndForOtherUsersOfTheMachine(t *testing.T) {
	harness.Long(t)
	if os.Geteuid() != 0 {
		t.Skip("only root can open connections for another user")
	}
	t.Parallel()
	w := newVaults(t, false)
	w.ways = []answerWay{
		{name: "log over the local RPC", local: true, open: logOverLocalRPC},
		{name: "log over HTTP", local: true, open: func(a asker) (func() error, error) {
			a.client = a.at.agent.Client(otherUser)
			return endless("/v1/agent/monitor")(a)
		}},
	}
	for _, mode := range []string{"enforce", "report"} {
		t.Log("mode:", mode)
		w.setMode(mode, w.agents...)
		w.try(tokenDeleted, policyNarrowed)
	}
}

func logOverLocalRPC(a asker) (func() error, error) {
	conn, err := a.at.agent.Client(otherUser).Transport.(*http.Transport).DialContext(a.ctx, "tcp", a.at.agent.Addr("8400"))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(a.ctx, func() { conn.Close() })
	out, in := codec.NewEncoder(conn, &codec.MsgpackHandle{}), codec.NewDecoder(conn, &codec.MsgpackHandle{})
	call := func(seq int, command string, body harness.Keys) error {
		var answer struct{ Error string }
		err := errors.Join(out.Encode(harness.Keys{"Command": command, "Seq": seq, "Token": a.token}), out.Encode(body), in.Decode(&answer))
		if answer.Error != "" {
			return errors.New(answer.Error)
		}
		return err
	}
	if err := errors.Join(call(1, "handshake", harness.Keys{"Version": 1}), call(2, "monitor", harness.Keys{"LogLevel": "INFO"})); err != nil {
		return nil, err
	}
	done := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, conn)
		done <- err
	}()
	return allDone(done), nil
}
