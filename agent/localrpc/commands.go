package localrpc

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/members/userevents"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// This file has the functions that run the commands with a single answer. table.go maps the name of each command to its
// function, and streams.go has the commands that keep sending. Each function returns the body of its answer, or nil.
//
// Some operations have two commands. The older command has the messages that clients of Serf or Consul expect. The newer command is for
// Lictor's CLI, and its name begins with "lictor-".

// handshake checks the protocol version. Serf and Consul have different error texts for a wrong version; a Token in the header
// shows that the client speaks Consul's dialect.
func handshake(_ context.Context, c *session, h *requestHeader, req *handshakeRequest) (any, error) {
	switch {
	case req.Version != protocolVersion && h.Token != nil:
		return nil, errors.New(errVersionConsul)
	case req.Version != protocolVersion:
		return nil, errors.New(errVersion)
	case c.handshakeDone:
		return nil, errors.New(errHandshakeDone)
	}
	c.handshakeDone = true
	return nil, nil
}

// auth checks the auth key, and trusts the caller if the key is right. It compares digests in constant time, so that the time
// it takes says nothing about the key. The answer to a wrong key is delayed, and maxAuthFailures wrong keys end the
// connection.
func auth(ctx context.Context, c *session, h *requestHeader, req *authRequest) (any, error) {
	sum := sha256.Sum256([]byte(req.AuthKey))
	if c.s.keySum != nil && subtle.ConstantTimeCompare(sum[:], c.s.keySum) == 1 {
		c.trusted = true
		c.stopCountingAsUntrusted() // the lower connection limit for untrusted callers does not apply any more
		return nil, nil
	}
	c.authFailures++
	c.s.warn("wrong auth key", "from", c.caller.Name, "addr", c.nc.RemoteAddr(), "key_is_set", c.s.keySum != nil)
	sleep.For(ctx, c.s.limits.AuthDelay)
	if c.authFailures >= maxAuthFailures {
		return nil, c.hangUpWith(h, errAuthToken)
	}
	return nil, errors.New(errAuthToken)
}

func stopStream(_ context.Context, c *session, _ *requestHeader, req *stopRequest) (any, error) {
	c.streams.stop(req.Stop)
	return nil, nil
}

func listMembers(ctx context.Context, c *session, h *requestHeader, _ *noRequestBody) (any, error) {
	visible, someHidden, err := c.visibleMembers(ctx, h, gossip.LANOrWAN(h.Command == cmdMembersWAN))
	return bodyOrError(&membersResponse{Members: toMembers(visible), Filtered: someHidden}, err)
}

// membersFiltered lists the LAN members whose status, name and tags match the regular expressions of the request. An
// expression must match the whole value. An empty expression for the status or the name matches every member.
func membersFiltered(ctx context.Context, c *session, h *requestHeader, req *membersFilteredRequest) (any, error) {
	anchored := func(expr string) string { return "^(?:" + expr + ")$" }
	exprs := []string{anchored(req.Status), anchored(req.Name)}
	for _, expr := range req.Tags {
		exprs = append(exprs, anchored(expr))
	}
	if err := parselimit.Regexps(exprs...); err != nil {
		return nil, fmt.Errorf("Failed to compile regex: %w", err)
	}
	var compileErr error // the error of the first invalid expression
	compile := func(expr string) *regexp.Regexp {
		re, err := regexp.Compile(anchored(expr))
		compileErr = cmp.Or(compileErr, err)
		return re
	}
	status, name, tags := compile(req.Status), compile(req.Name), map[string]*regexp.Regexp{}
	for tag, expr := range req.Tags {
		tags[tag] = compile(expr)
	}
	if compileErr != nil {
		return nil, fmt.Errorf("Failed to compile regex: %w", compileErr) // Serf's text
	}
	visible, someHidden, err := c.visibleMembers(ctx, h, gossip.LAN)
	if err != nil {
		return nil, err
	}
	found := slices.DeleteFunc(visible, func(m serf.Member) bool {
		otherStatus := req.Status != "" && !status.MatchString(m.Status.String())
		otherName := req.Name != "" && !name.MatchString(m.Name)
		if otherStatus || otherName {
			return true
		}
		for tag, re := range tags {
			if !re.MatchString(m.Tags[tag]) {
				return true
			}
		}
		return false
	})
	return &membersResponse{Members: toMembers(found), Filtered: someHidden}, nil
}

func getCoordinate(_ context.Context, c *session, _ *requestHeader, req *coordinateRequest) (any, error) {
	res := &coordinateResponse{}
	if coord, ok := c.s.backend.LAN().Coordinate(req.Node); ok && coord != nil {
		res.Coord, res.Ok = *coord, true
	}
	return res, nil
}

func stats(_ context.Context, c *session, _ *requestHeader, _ *noRequestBody) (any, error) {
	return c.s.backend.Stats(), nil
}

// describeAgent says which agent this is. Only trusted callers and users in the unix socket's group get its node name and ID.
func describeAgent(_ context.Context, c *session, _ *requestHeader, _ *noRequestBody) (any, error) {
	a := c.s.backend.Describe()
	if !c.operatesAgent() {
		a.Name, a.ID = "", ""
	}
	return a, nil
}

func join(ctx context.Context, c *session, _ *requestHeader, req *joinRequest) (any, error) {
	n, err := c.s.backend.Join(ctx, req.Existing, gossip.LANOrWAN(req.WAN))
	if n > 0 {
		err = nil // Serf does the same: clients take an error to mean that the whole join failed
	}
	return &joinResponse{Num: int32(n)}, err
}

func leave(ctx context.Context, c *session, _ *requestHeader, _ *noRequestBody) (any, error) {
	return nil, c.s.backend.Leave(ctx)
}

func forceLeave(ctx context.Context, c *session, h *requestHeader, req *forceLeaveRequest) (any, error) {
	token := c.s.tokenOrDefault(h)
	if err := c.s.require(ctx, token, operatorWrite); err != nil {
		return nil, err
	}
	return nil, c.s.backend.ForceLeave(ctx, token, req.Node, req.Prune, gossip.LANOrWAN(req.WAN))
}

// reload runs Consul's command reload, which has no options and no report.
func reload(ctx context.Context, c *session, _ *requestHeader, _ *noRequestBody) (any, error) {
	_, err := c.s.backend.Reload(ctx, wire.ReloadRequest{})
	return nil, err
}

// reloadWithReport runs lictor-reload, which takes options and answers with a report.
func reloadWithReport(ctx context.Context, c *session, _ *requestHeader, req *wire.ReloadRequest) (any, error) {
	return bodyOrError(c.s.backend.Reload(ctx, *req))
}

// setTags sets and deletes the agent's gossip tags. It refuses to change the tags that the agent derives from its
// configuration.
func setTags(_ context.Context, c *session, _ *requestHeader, req *tagsRequest) (any, error) {
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(req.Tags)), req.DeleteTags) {
		if members.IsReserved(name) {
			return nil, fmt.Errorf("tag %.64q is the agent's own and follows its configuration", name)
		}
	}
	return nil, c.s.backend.LAN().UpdateTags(func(tags map[string]string) map[string]string {
		for _, name := range req.DeleteTags {
			delete(tags, name)
		}
		maps.Copy(tags, req.Tags)
		return tags
	})
}

// fireSerfEvent runs Serf's command event. It checks the size, and sends the name and the payload unchanged to the LAN pool.
func fireSerfEvent(_ context.Context, c *session, _ *requestHeader, req *eventRequest) (any, error) {
	if err := userevents.CheckEncoded(strings.TrimPrefix(req.Name, wire.EventPrefix), req.Payload); err != nil {
		return nil, err
	}
	if req.Coalesce {
		return nil, c.s.backend.LAN().CoalescedUserEvent(req.Name, req.Payload)
	}
	return nil, c.s.backend.LAN().UserEvent(req.Name, req.Payload)
}

// fireEvent runs lictor-event. It sends a user event as the HTTP API does, to any datacenter, and answers with the event's ID.
func fireEvent(ctx context.Context, c *session, h *requestHeader, req *eventFireRequest) (any, error) {
	token := c.s.tokenOrDefault(h)
	if req.Datacenter == "" || req.Datacenter == c.s.datacenter { // another datacenter checks the token itself
		if err := c.s.require(ctx, token, acl.Permission{Resource: acl.Event, Name: req.Event.Name, Level: acl.Write}); err != nil {
			return nil, err
		}
	}
	if err := c.s.backend.FireEvent(ctx, req.Datacenter, token, &req.Event); err != nil {
		return nil, err
	}
	return &eventFireResponse{ID: req.Event.ID}, nil
}

// keyring runs lictor-keyring, which has all operations on gossip keys. keyCommand runs the older commands for them.
func keyring(ctx context.Context, c *session, h *requestHeader, req *wire.KeyringRequest) (any, error) {
	// Copy only the fields that a caller may set. The other fields are for requests between servers.
	return bodyOrError(c.s.backend.Keyring(ctx, &wire.KeyringRequest{
		Operation: req.Operation, Key: req.Key, Datacenter: req.Datacenter, RelayFactor: req.RelayFactor, LocalOnly: req.LocalOnly,
		QueryOptions: wire.QueryOptions{Token: c.s.tokenOrDefault(h)},
	}))
}

func encryption(ctx context.Context, c *session, h *requestHeader, req *encryptionRequest) (any, error) {
	if req.Self {
		return c.s.backend.OwnEncryption(), nil
	}
	query := wire.EncryptionRequest{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly}
	query.Token = c.s.tokenOrDefault(h)
	return bodyOrError(c.s.backend.Encryption(ctx, query))
}

func verifyEncryption(ctx context.Context, c *session, h *requestHeader, req *verifyRequest) (any, error) {
	if req.Datacenter != "" {
		return bodyOrError(c.s.backend.VerifyDatacenter(ctx,
			wire.VerifyEncryptionRequest{Datacenter: req.Datacenter, WriteRequest: wire.WriteRequest{Token: c.s.tokenOrDefault(h)}}))
	}
	return bodyOrError(c.s.backend.VerifyEncryption(ctx, req.LANOnly))
}

// bodyOrError converts the results of a Backend method to those of a command. After an error, the body is a nil interface, and not a
// nil pointer. The session then sends an empty map, because clients expect a body even with an error (row.emptyBody).
func bodyOrError[T any](res *T, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return res, nil
}

// keyOperations maps the key commands to operations of a KeyringRequest.
var keyOperations = map[string]string{
	cmdInstallKey: wire.KeyringInstall,
	cmdUseKey:     wire.KeyringUse,
	cmdRemoveKey:  wire.KeyringRemove,
	cmdListKeys:   wire.KeyringList,
}

// keyCommand runs install-key, use-key, remove-key or list-keys. In Consul's dialect the command works on all pools, and in Serf's
// dialect on the LAN pool only. The two dialects also have different answers.
func keyCommand(ctx context.Context, c *session, h *requestHeader, req *keyRequest) (any, error) {
	op := keyOperations[h.Command]
	if isConsulDialect := h.Token != nil || req.RelayFactor != nil; isConsulDialect {
		relay := *cmp.Or(req.RelayFactor, new(uint8))
		reply, err := c.s.backend.Keyring(ctx, &wire.KeyringRequest{
			Operation: op, Key: req.Key, RelayFactor: relay, QueryOptions: wire.QueryOptions{Token: c.s.tokenOrDefault(h)},
		})
		if err != nil {
			return consulKeys(nil), err // a body with empty lists
		}
		return consulKeys(reply.Responses), nil
	}
	if op == wire.KeyringRemove { // Serf's dialect has no token for the servers, so this agent applies their rule
		if err := c.s.backend.CheckKeyRemoval(ctx, req.Key); err != nil {
			return &keyResponse{}, err
		}
	}
	const relayFactor = 0
	r, err := c.s.backend.LAN().Keyring(op, req.Key, relayFactor)
	res := &keyResponse{Messages: r.Messages, NumNodes: r.NumNodes, NumErr: r.NumErr, NumResp: r.NumResp}
	if op == wire.KeyringList {
		res.Keys = r.Keys
	}
	return res, err
}

// consulKeys converts the answers of the pools to the answer of a key command in Consul's dialect.
func consulKeys(responses []*wire.KeyringResponse) *consulKeyResponse {
	res := &consulKeyResponse{Keys: []consulKey{}, Messages: []consulMessage{}, Info: []consulInfo{}}
	for _, r := range responses {
		pool := "LAN"
		if r.WAN {
			pool = "WAN"
		}
		res.Info = append(res.Info, consulInfo{Datacenter: r.Datacenter, Pool: pool, NumNodes: r.NumNodes, Error: r.Error})
		for _, k := range slices.Sorted(maps.Keys(r.Keys)) {
			res.Keys = append(res.Keys, consulKey{Datacenter: r.Datacenter, Pool: pool, Key: k, Count: r.Keys[k]})
		}
		for _, node := range slices.Sorted(maps.Keys(r.Messages)) {
			res.Messages = append(res.Messages, consulMessage{Datacenter: r.Datacenter, Pool: pool, Node: node, Message: r.Messages[node]})
		}
	}
	return res
}
