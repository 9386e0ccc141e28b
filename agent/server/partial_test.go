package server_test

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Each method runs on a leader that loses the lead after the first entry. It must not say then that nothing was done: callers
// would repeat it, or tell that to the user. Only a method that may run twice is begun again.
func TestNoMethodDeniesWhatItHasWritten(t *testing.T) {
	t.Parallel()
	all := requestExamples()
	maps.Copy(all, map[string]examples{
		wire.MethodOperatorAreaApply: called[string](&wire.AreaRequest{Op: wire.AreaDelete, Area: wire.Area{ID: someArea}}),
		wire.MethodACLAgentToken:     called[wire.ACLToken](&wire.ACLAgentTokenRequest{Node: "n1"}),
		wire.MethodACLTokensUsed:     called[wire.Empty](&wire.ACLTokensUsedRequest{TokenIDs: []string{someToken, loginToken}}),
	})
	synctest.Test(t, func(t *testing.T) {
		var written, interrupted []string
		for _, method := range slices.Sorted(maps.Keys(all)) {
			m, facts := all[method], wire.Methods[method]
			mayWrite := facts.Leader && facts.Counted != wire.Reads
			if !mayWrite || m.reply == nil || m.ownFieldsInSource { // those need gossip, a CA or a third party
				continue
			}
			for _, request := range m.requests {
				e, r := fillForFields(t)
				r.Cluster.SkipTo(filledAt)
				global := &wire.ACLToken{AccessorID: "global", SecretID: "its secret", AuthMethod: "m"} // is deleted before its method
				if err := r.FSM.State().ACLTokenSet(filledAt, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{global}}); err != nil {
					t.Fatal(err)
				}
				r.AfterApply = func() { r.Cluster.Lead(nil) }
				err := e.Call(t.Context(), method, asManager(request), m.reply())
				if r.Applies == 0 {
					continue
				}
				written = append(written, method)
				if err == nil {
					continue
				}
				interrupted = append(interrupted, method)
				if rpc.Retryable(err) || !errors.Is(err, raft.ErrLeadershipLost) {
					t.Errorf("%s has written an entry, and says: %v", method, err)
				}
			}
		}
		t.Logf("%d requests have written, and these were interrupted: %v", len(written), interrupted)
		if len(written) < 20 || !slices.Contains(interrupted, wire.MethodACLAuthMethodDelete) {
			t.Errorf("the examples write too little: %v", written)
		}
	})
}

// asManager returns a copy of a request with the management token, unless the request has a token.
func asManager(request any) any {
	value := reflect.New(reflect.TypeOf(request).Elem())
	value.Elem().Set(reflect.ValueOf(request).Elem())
	copied := value.Interface()
	if r, ok := copied.(wire.WithToken); ok && r.RequestToken() == "" {
		r.SetToken(servertest.RootSecret)
	}
	return copied
}
