package trust

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// maxRelayFactor is the maximum of ?relay-factor.
const maxRelayFactor = 5

var errLocalOnly = handler.Errorf(http.StatusBadRequest, "Invalid use of local-only: local-only can only be set for list requests")

// Keyring lists (GET), installs (POST), uses (PUT) or removes (DELETE) gossip keys.
func (a *API) Keyring(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.KeyringRequest{Operation: map[string]string{
		http.MethodGet: wire.KeyringList, http.MethodPost: wire.KeyringInstall,
		http.MethodPut: wire.KeyringUse, http.MethodDelete: wire.KeyringRemove,
	}[r.Method]}
	r.PutToken(req)
	if v := r.Params.Get("relay-factor"); v != "" {
		n, err := strconv.ParseInt(v, 10, 64)
		if err != nil {
			return handler.Errorf(http.StatusBadRequest, "Error parsing relay factor: %.100s", err)
		}
		if n < 0 || n > maxRelayFactor {
			return handler.Errorf(http.StatusBadRequest, "Invalid relay-factor: Relay factor must be in range: [0, %d]", maxRelayFactor)
		}
		req.RelayFactor = uint8(n)
	}
	var err error
	req.LocalOnly, err = localOnlyParam(r)
	if err != nil {
		return err
	}
	if req.LocalOnly && r.Method != http.MethodGet {
		return errLocalOnly
	}
	if r.Method != http.MethodGet {
		var body struct {
			Key       string
			LocalOnly bool
			Token     decode.Ignored `also:"RelayFactor"`
		}
		if err := r.DecodeBody(w, &body); err != nil {
			return err
		}
		if body.LocalOnly {
			return errLocalOnly
		}
		req.Key = body.Key
		if req.Key == "" {
			return handler.Errorf(http.StatusBadRequest, "Missing key")
		}
		r.Audit.Object("gossip-key", gossip.EncodedFingerprint(req.Key), req.Operation)
	}
	reply, err := a.Agent.Keyring(r.Context(), req)
	if err != nil {
		return handler.RPCError(err)
	}
	if err := KeyringErrors(reply.Responses, func(line string) string { return line }); err != nil {
		return fmt.Errorf("%w\n\n", err)
	}
	if r.Method != http.MethodGet {
		return handler.WriteEmpty(w, nil)
	}
	return r.WriteJSON(w, handler.Convert(reply.Responses, func(p *wire.KeyringResponse) keyringPool {
		return keyringPool{Away: p.Away, KeyringResponse: api.KeyringResponse{
			WAN: p.WAN, Datacenter: p.Datacenter, Segment: p.Segment, Messages: p.Messages,
			Keys: p.Keys, PrimaryKeys: p.PrimaryKeys, NumNodes: p.NumNodes,
		}}
	}))
}

// keyringPool has the keys of one pool.
type keyringPool struct {
	api.KeyringResponse
	Away []wire.AwayAgent `json:",omitempty"` // agents that are down, and so were not asked
}

// KeyringErrors combines the errors of pools and nodes into one, in the format that
// clients know. It passes each line through escape, and returns nil if nothing failed.
func KeyringErrors(responses []*wire.KeyringResponse, escape func(string) string) error {
	var lines []string
	for _, p := range responses {
		if p.Error == "" {
			continue
		}
		pool := p.Datacenter + " (LAN)"
		if p.WAN {
			pool = "WAN"
		}
		lines = append(lines, escape(pool+" error: "+p.Error))
		for _, n := range slices.Sorted(maps.Keys(p.Messages)) {
			lines = append(lines, escape(n+": "+p.Messages[n]))
		}
	}
	switch len(lines) {
	case 0:
		return nil
	case 1:
		return fmt.Errorf("1 error occurred:\n\t* %s", lines[0])
	}
	return fmt.Errorf("%d errors occurred:\n\t* %s", len(lines), strings.Join(lines, "\n\t* "))
}

// KeyRotation says how a change of the gossip key went.
type KeyRotation struct {
	Key    string // fingerprint of the new key
	Agents int    // the number of agents that take part
	Done   bool   // all of them use only the new key
	// Waiting are the agents for which the change waits. The change continues when they answer.
	Waiting []wire.SecureWaiting
	// Left are the agents that were left behind: they did not answer, and have only the old key.
	Left []wire.SecureWaiting `json:",omitempty"`
	Away []wire.AwayAgent     `json:",omitempty"` // agents that belong to the cluster, but are down
}

func newKeyRotation(r *wire.RotateKeysReply) *KeyRotation {
	return &KeyRotation{
		Key: r.Key, Agents: r.Agents, Done: r.Phase == wire.KeysSettled, Waiting: handler.OrEmpty(r.Waiting), Left: handler.OrEmpty(r.Left), Away: r.Away,
	}
}

// KeyringRotate gives all datacenters a new gossip key, and removes the old ones.
func (a *API) KeyringRotate(w http.ResponseWriter, r *handler.Request) error {
	reply, err := a.Agent.RotateKeys(r.Context(), r.Token())
	if err != nil {
		return handler.RPCError(err)
	}
	return r.WriteJSON(w, newKeyRotation(reply))
}

// localOnlyParam returns the value of ?local-only. Unlike other flags, the parameter is off if it has no value.
func localOnlyParam(r *handler.Request) (bool, error) {
	local, err := strconv.ParseBool(cmp.Or(r.Params.Get("local-only"), "false"))
	if err != nil {
		return false, handler.Errorf(http.StatusBadRequest, "Error parsing local-only: %.100s", err)
	}
	return local, nil
}
