package trust

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the routes that show and change the cluster's own certificate authority (CA). After a change of the CA, agents trust
// the old CA too, until the operator finishes the change.

// caRoot is a CA certificate in the format of the API.
type caRoot struct {
	ID                  string
	Name                string
	SerialNumber        uint64
	SigningKeyID        string
	ExternalTrustDomain string
	NotBefore, NotAfter time.Time
	DaysRemaining       int
	RootCert            string
	IntermediateCerts   []string
	Active              bool
	PrivateKeyType      string
	PrivateKeyBits      int
	wire.RaftIndex
}

// CARoots answers with the CA certificates of a datacenter.
func (a *API) CARoots(w http.ResponseWriter, r *handler.Request) error {
	return a.writeCARoots(w, r, r.DC())
}

// AgentCARoots answers with the CA certificates of this agent's datacenter.
func (a *API) AgentCARoots(w http.ResponseWriter, r *handler.Request) error {
	return a.writeCARoots(w, r, "")
}

func (a *API) writeCARoots(w http.ResponseWriter, r *handler.Request, dc string) error {
	reply, err := a.Servers.Read[wire.IndexedCARoots](w, r, handler.PlainRead, wire.MethodConnectCARoots, &wire.DCSpecificRequest{Datacenter: dc})
	if err != nil {
		return err
	}
	listed := slices.Concat(reply.Roots, reply.Former)
	if r.Params.Flag("pem") {
		if len(reply.Roots) == 0 { // a script would save an empty answer as its CA file
			return handler.Errorf(http.StatusServiceUnavailable, "the cluster has no CA yet: try again in a few seconds")
		}
		w.Header().Set("Content-Type", "application/pem-certificate-chain")
		for _, root := range listed {
			io.WriteString(w, root.RootCert)
		}
		return nil
	}
	roots := handler.Convert(listed, func(c *wire.CARoot) caRoot {
		return caRoot{
			ID: c.ID, Name: c.Name, SerialNumber: c.SerialNumber, SigningKeyID: c.SigningKeyID, ExternalTrustDomain: c.ExternalTrustDomain,
			NotBefore: c.NotBefore, NotAfter: c.NotAfter, DaysRemaining: int(time.Until(c.NotAfter) / (24 * time.Hour)),
			RootCert: c.RootCert, IntermediateCerts: c.IntermediateCerts, Active: c.Active,
			PrivateKeyType: c.PrivateKeyType, PrivateKeyBits: c.PrivateKeyBits, RaftIndex: c.RaftIndex,
		}
	})
	return r.WriteJSON(w, struct {
		ActiveRootID string
		TrustDomain  string
		Roots        []caRoot
	}{reply.ActiveRootID, reply.TrustDomain, roots})
}

// AuthorityStatus is the answer of GET /v1/authority.
type AuthorityStatus struct {
	CAs    []AuthorityCA
	Agents []AuthorityAgent // the agents of the datacenter
	// OpenTokens is the number of join tokens with which agents can join. Only servers of the
	// datacenter know it; it is nil on other agents.
	OpenTokens *int
	// CrossSignatures are those of the CA that signs new certificates, the newest first.
	CrossSignatures []wire.CrossSignature `json:",omitempty"`
	// Exposed means that this CA is from Consul, and that snapshots contain its key.
	Exposed bool `json:",omitempty"`
}

// AuthorityCA is a CA that the agents trust, or are about to trust.
type AuthorityCA struct {
	Name                string
	Fingerprint         string // as in the encryption reports of agents
	NotBefore, NotAfter time.Time
	Active              bool // it signs new certificates
}

// AuthorityAgent says which certificate an agent has for RPC, as far as it is known.
type AuthorityAgent struct {
	Node        string
	Server      bool
	Certificate string    // issued, by hand or none; "" if unknown
	NotAfter    time.Time // of the certificate; zero if it has none
	TrustsCA    *bool     // whether the agent trusts the active CA; nil if unknown
	// AcceptsClients means that a server does not trust the active CA, but accepts it for clients with auto_encrypt or auto_config.
	AcceptsClients bool `json:",omitempty"`
	// NeedsOldCA says why the agent still needs an old CA. It is "" if it does not, and if
	// there is no old CA.
	NeedsOldCA string
}

// The values of AuthorityAgent.Certificate.
const (
	CertificateIssued = "issued" // by the servers of the cluster
	CertificateByHand = "by hand"
	CertificateNone   = "none"
)

// AuthorityStatus answers with the state of a datacenter's own CA. It takes as long as the
// agents need to report their certificates.
func (a *API) AuthorityStatus(w http.ResponseWriter, r *handler.Request) error {
	dc := r.DC()
	roots, err := a.Servers.Read[wire.IndexedCARoots](w, r, handler.PlainRead, wire.MethodConnectCARoots, &wire.DCSpecificRequest{Datacenter: dc})
	if err != nil {
		return err
	}
	status := AuthorityStatus{CAs: []AuthorityCA{}, Agents: []AuthorityAgent{}, CrossSignatures: roots.CrossSignatures, Exposed: roots.Exposed}
	var activeCA string // the fingerprint of the CA that signs new certificates
	var oldCAs []string // the fingerprints of all other CAs
	for _, root := range roots.Roots {
		fingerprint, err := tlsutil.CAFingerprint([]byte(root.RootCert))
		if err != nil {
			return err
		}
		ca := AuthorityCA{root.Name, fingerprint, root.NotBefore, root.NotAfter, root.Active}
		if ca.Active {
			activeCA = ca.Fingerprint
		} else {
			oldCAs = append(oldCAs, ca.Fingerprint)
		}
		status.CAs = append(status.CAs, ca)
	}
	encryption, err := a.Agent.Encryption(r.Context(), wire.EncryptionRequest{Datacenter: dc, LocalOnly: true, WriteRequest: r.WithToken()})
	if err != nil {
		return handler.RPCError(err)
	}
	rows := encryption.Rows
	if len(oldCAs) > 0 { // agents that are down may still need an old CA, so list them too
		away, err := a.awayAgents(r)
		if err != nil {
			return err
		}
		rows = wire.WithAway(rows, away)
	}
	for i := range rows {
		if row := &rows[i]; row.Node != "" {
			agent := AuthorityAgent{
				Node: row.Node, Server: row.Server, Certificate: certificateOf(row), NotAfter: row.CertNotAfter,
				TrustsCA: row.TrustsCA(activeCA), AcceptsClients: row.Report != nil && slices.Contains(row.Report.ClientCAs, activeCA),
			}
			if row.TagMayLag { // the row comes from a gossip tag that may be out of date
				agent.NotAfter = time.Time{} // the agent may have renewed its certificate
			}
			if len(oldCAs) > 0 {
				agent.NeedsOldCA = row.NeedsOldCA(activeCA, oldCAs)
			}
			status.Agents = append(status.Agents, agent)
		}
	}
	if a.IsServer() && a.Servers.IsLocal(dc) { // only the servers of a datacenter may list its join tokens
		var tokens wire.IndexedJoinTokens
		list := &wire.DCSpecificRequest{Datacenter: dc}
		r.PutToken(list)
		if err := a.Servers.Call(r, wire.MethodAuthorityListTokens, list, &tokens); err != nil {
			return err
		}
		openTokens, now := 0, time.Now()
		for _, t := range tokens.Tokens {
			if tokenState(t, now) == TokenOpen {
				openTokens++
			}
		}
		status.OpenTokens = &openTokens
	}
	return r.WriteJSON(w, status)
}

// awayAgents asks the leader which agents of its datacenter belong to the cluster, but are down (see wire.AwayAgent). It returns none
// if the leader runs Consul, or if the takeover from Consul is not finished.
func (a *API) awayAgents(r *handler.Request) (away []wire.AwayAgent, err error) {
	var status wire.SecureStatus
	req := &wire.SecureStatusRequest{Datacenter: r.DC(), LocalOnly: true, WriteRequest: r.WithToken()}
	err = a.Servers.Call(r, wire.MethodSecureStatus, req, &status)
	if errors.Is(err, wire.ErrMayRollBack) || errors.Is(err, wire.ErrNoMethod) || errors.Is(err, wire.ErrNoService) {
		return nil, nil
	}
	for _, dc := range status.Datacenters {
		away = append(away, dc.Away...)
	}
	return away, err
}

// certificateOf returns which kind of certificate an agent has, or "" if that is unknown.
func certificateOf(row *wire.EncryptionRow) string {
	if row.Report == nil {
		if row.Source == wire.EncryptionFromTag && row.Certificate == "" {
			return CertificateNone
		}
		return ""
	}
	for _, c := range row.Report.Certificates {
		switch {
		case c.Kind != "rpc":
		case c.Issued:
			return CertificateIssued
		default:
			return CertificateByHand
		}
	}
	if row.Report.Cut { // the report was shortened, and may have lost the certificate
		return ""
	}
	return CertificateNone
}

// AuthorityImport makes a CA of the operator the active CA, which signs new certificates. Every agent must
// trust the imported CA or the present CA. The body has a private key.
func (a *API) AuthorityImport(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ Cert, Key string }
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	ca := []byte(body.Cert + "\n" + body.Key)
	if _, err := tlsutil.ParseCA(ca); err != nil {
		return handler.Errorf(http.StatusBadRequest, "%s", err)
	}
	ca, _ = tlsutil.CleanPEM(ca) // servers of every release must be able to read it
	err := a.Agent.ImportCA(r.Context(), ca, r.WithToken())
	if errors.Is(err, wire.ErrCANotTrusted) || errors.Is(err, wire.ErrCAUnfit) {
		return handler.Errorf(http.StatusConflict, "%s", err)
	}
	return handler.WriteEmpty(w, handler.RPCError(err))
}

// Action is something that only servers may do. OnlyOnServers puts it into its error text.
type Action string

// The values of Action.
const (
	ChangeCA           Action = "change its CA"
	RevokeCertificates Action = "revoke its certificates"
	TrustDatacenter    Action = "trust another datacenter"
	ListRoster         Action = "list its roster"
	ManageJoinTokens   Action = "manage its join tokens" // with a join token for a server, a client agent could become a server
	EvictMachine       Action = "evict a machine"
)

// OnlyOnServers returns a handler that calls h if this agent is a server. A client agent refuses the request without asking the servers,
// because the servers would refuse it too, log that, and warn about the agent. The error says that only servers may perform the action. A refusal by
// the servers of another datacenter gets the same text.
func (a *API) OnlyOnServers(action Action, h handler.Func) handler.Func {
	refusal := handler.Errorf(http.StatusForbidden, "%s: only the servers of a datacenter can %s. "+
		"Send the request to a server, on its own machine or over HTTPS", wire.ErrPermissionDenied, action)
	return func(w http.ResponseWriter, r *handler.Request) error {
		if !a.IsServer() {
			return refusal
		}
		err := h(w, r)
		if handler.RefusesAgent(err) {
			return refusal
		}
		return err
	}
}

// AuthorityRotate gives the cluster a new CA, which signs new certificates from now on.
func (a *API) AuthorityRotate(w http.ResponseWriter, r *handler.Request) error {
	return a.changeCA(w, r, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{Datacenter: r.DC(), WriteRequest: r.WithToken()})
}

// AuthorityFinish ends the trust in old CAs. It fails if an agent still needs an old CA, unless the body has "Force".
func (a *API) AuthorityFinish(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ Force bool }
	if err := r.DecodeOptional(w, &body); err != nil {
		return err
	}
	req := &wire.DropOldCAsRequest{Datacenter: r.DC(), Force: body.Force, WriteRequest: r.WithToken()}
	finish := func(w http.ResponseWriter, r *handler.Request) error {
		return a.changeCA(w, r, wire.MethodAuthorityDropOldCAs, req)
	}
	// OnlyOnServers is applied here, and not in the table of routes, so that a client agent also reports an invalid body first.
	return a.OnlyOnServers(ChangeCA, finish)(w, r)
}

// AuthorityDropCrossSignatures cuts off the programs that trust only an earlier CA.
func (a *API) AuthorityDropCrossSignatures(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.DropCrossSignaturesRequest{Datacenter: r.DC(), WriteRequest: r.WithToken()}
	return a.changeCA(w, r, wire.MethodAuthorityDropCrossSignatures, req)
}

// changeCA calls a method that changes the CAs. The answer has a body only if there is something to report.
func (a *API) changeCA(w http.ResponseWriter, r *handler.Request, method string, req any) error {
	var reply wire.CAChangeReply
	err := a.Servers.Call(r, method, req, &reply)
	if err == nil && !reply.IsEmpty() {
		return r.WriteJSON(w, reply)
	}
	if errors.Is(err, wire.ErrOldCANeeded) {
		return handler.Errorf(http.StatusConflict, "%s", err)
	}
	return handler.WriteEmpty(w, err)
}

// AuthorityRevoke revokes all certificates that the node in the path has now.
func (a *API) AuthorityRevoke(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.RevokeRequest{Datacenter: r.DC(), Node: r.Name(), WriteRequest: r.WithToken()}
	var reply wire.RevokeReply
	if err := a.Servers.Call(r, wire.MethodAuthorityRevoke, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, &reply)
}
