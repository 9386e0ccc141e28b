package handler

import (
	"errors"
	"net/http"
	"testing"

	"lictor/rpc"
)

func TestTooLargeForTheServersIs413(t *testing.T) {
	var status statusError
	if err := RPCError(rpc.RemoteError("Invalid prepared query: too large for the servers: it has 9 bytes")); !errors.As(err, &status) || status.code != http.StatusRequestEntityTooLarge {
		t.Errorf("%#v", err)
	}
}
