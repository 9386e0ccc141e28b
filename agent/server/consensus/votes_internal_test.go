package consensus

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestOnlyPooledConnectionsAreClosedAfterAVote(t *testing.T) {
	t.Parallel()
	s := newStreams(&Config{Dial: func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go io.Copy(io.Discard, far)
		return near, nil
	}})
	defer s.Close()
	for pooled, layer := range map[bool]raft.StreamLayer{true: s, false: dialOnly{streams: s}} {
		conn, err := layer.Dial("other:8300", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		s.closeDialedBefore(time.Now().Add(time.Hour))
		if _, err := conn.Write([]byte{0}); (err != nil) != pooled {
			t.Errorf("pooled %v: %v", pooled, err)
		}
	}
}
