package localrpc

import (
	"context"
	"errors"
	"strings"
	"testing"

	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// tokenEcho is a Backend whose methods fail with the token that they would send to the servers.
type tokenEcho struct{ Backend }

func (tokenEcho) ForceLeave(_ context.Context, token, _ string, _ bool, _ gossip.Kind) error {
	return errors.New(token)
}

func (tokenEcho) FireEvent(_ context.Context, _, token string, _ *wire.UserEvent) error {
	return errors.New(token)
}

func (tokenEcho) Keyring(_ context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	return nil, errors.New(req.Token)
}

func (tokenEcho) Encryption(_ context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	return nil, errors.New(req.Token)
}

func (tokenEcho) VerifyDatacenter(_ context.Context, req wire.VerifyEncryptionRequest) (*proof.Report, error) {
	return nil, errors.New(req.Token)
}

func TestServersGetTheCallersTokenOrTheDefault(t *testing.T) {
	t.Parallel()
	const defaultToken, ownToken = `operator = "write" # default`, `operator = "write" # own`
	c := &session{s: withACLs(defaultToken)}
	c.s.backend, c.s.datacenter = tokenEcho{}, "dc1"
	run := func(command, token string, body any) string {
		_, err := table[command].run(t.Context(), c, &requestHeader{Command: command, Token: &token}, body)
		return err.Error()
	}
	for command, body := range map[string]any{
		cmdForceLeave: nil, cmdKeyring: nil, cmdListKeys: nil, cmdEncryption: nil,
		cmdVerify: &verifyRequest{Datacenter: "dc2"}, cmdEventFire: &eventFireRequest{Datacenter: "dc2"},
	} {
		for sent, want := range map[string]string{"": defaultToken, ownToken: ownToken} {
			if got := run(command, sent, body); got != want {
				t.Errorf("%s with the token %q: %s", command, sent, got)
			}
		}
	}
	// An event for this datacenter passes through no server, so the agent checks the token.
	for _, dc := range []string{"", "dc1"} {
		if got := run(cmdEventFire, ownToken, &eventFireRequest{Datacenter: dc}); !strings.Contains(got, "event:write") {
			t.Errorf("an event for the datacenter %q: %s", dc, got)
		}
	}
}
