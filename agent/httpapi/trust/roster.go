package trust

import (
	"net/http"
	"time"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// RosterMember is an entry in the response of GET /v1/authority/members.
type RosterMember struct {
	Node       string
	OtherNames []string // its earlier names, and those of its clones
	Server     bool
	HadCAKey   bool   // it may have the private key of a CA in use
	Key        string // the ID of its identity key; "" if it is only invited
	Status     string // alive, down, invited, expired or revoked
	JoinToken  string // the ID of the join token that has admitted it, if any
	// Joined is null if the time is unknown.
	Joined *time.Time
	// Expires is the earliest time at which a member that is down or invited can no longer come back by itself. It is null for other members.
	Expires *time.Time
}

// AuthorityMembers lists the roster.
func (a *API) AuthorityMembers(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.DCSpecificRequest{Datacenter: r.DC()}
	req.Token = r.WithToken().Token
	var reply wire.RosterList
	if err := a.Servers.Call(r, wire.MethodAuthorityListMembers, req, &reply); err != nil {
		return err
	}
	now := time.Now().UTC().Truncate(time.Second)
	return r.WriteJSON(w, handler.Convert(reply.Members, func(m wire.RosterMember) RosterMember {
		member := RosterMember{
			Node: m.Node, OtherNames: handler.OrEmpty(m.OtherNames), Server: m.Server, HadCAKey: m.HadCAKey, Key: m.Key,
			Status: m.Status, JoinToken: m.JoinToken,
		}
		if !m.Since.IsZero() {
			member.Joined = new(m.Since.UTC())
		}
		if m.Status == wire.MemberDown || m.Status == wire.MemberInvited {
			member.Expires = new(now.Add(m.ExpiresIn))
		}
		return member
	}))
}

// AuthorityTrust makes this datacenter follow the servers that a join token of another one describes.
func (a *API) AuthorityTrust(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ JoinToken string }
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	req := &wire.TrustDatacenterRequest{Datacenter: r.DC(), JoinToken: body.JoinToken, WriteRequest: r.WithToken()}
	var reply wire.TrustDatacenterReply
	if err := a.Servers.Call(r, wire.MethodAuthorityTrustDatacenter, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, &reply)
}
