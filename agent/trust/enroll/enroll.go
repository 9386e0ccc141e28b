// Package enroll asks the servers for an agent's certificate, and stores the answer. Package agent/trust decides when. The first
// server creates the cluster, and every other agent joins it with a token. No files have to be copied between machines.
//
// An agent is a member if the file member.json exists in the folder authority of its data
// directory. That file is written last, so after a crash there is either no membership or a
// whole one. The package config reads it as a part of the agent's configuration.
//
// An agent that joins with a token trusts the servers that the token describes, and nobody else. An agent of a running cluster needs no
// token when that cluster begins to encrypt: this is called adoption (see adopt.go). No agent ever sends its private key.
package enroll

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lictor/agent/trust/authority"
	"lictor/internal/atomicfile"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Agent describes the local agent. Its methods get, store and read the agent's membership.
type Agent struct {
	DataDir            string
	Node               string
	ChosenNode         string // the node name that the user has set; "" if it is the host name
	Server             bool
	Datacenter, Domain string
	Addr               netip.Addr    // the advertised address, which the certificate gets
	KeyExchanges       []tls.CurveID // the TLS key exchanges that the agent permits for RPC
	// The agent's gossip settings before its adoption. The adoption does not weaken them.
	GossipVerifyIncoming, GossipVerifyOutgoing bool
	// ReplacesCert means that the certificate from an adoption or a restore replaces the one in the agent's configuration, for RPC.
	ReplacesCert bool
	// AutoEncryptCert is the agent's certificate from auto_encrypt in PEM, if it has one. An adoption keeps its additional names.
	AutoEncryptCert []byte
	// AutoConfig means that the agent uses auto_config. It then copies the servers' ACL settings whenever it renews its certificate.
	AutoConfig bool
	// AcceptsHostNames lets the agent renew its certificate at servers whose own has no server name: see tlsutil.JoinTarget.
	AcceptsHostNames bool
	// ReplacesToken makes a renewal of an agent with AutoConfig ask for an ACL token, although the agent has one.
	ReplacesToken bool
}

// The files in the folder authority of the data directory.
const (
	certName     = "member.pem" // the agent's certificate and its identity key
	rootsName    = "roots.pem"
	revokedName  = "revoked.json"
	settingsName = "member.json"
	accessName   = "acl.json"
	keySinceName = "gossip-key-since"
	droppedName  = "dropped-cas" // stored by an earlier build: the CAs that the cluster has dropped, one PublicKeyHash in each line
	trustName    = "statements.json"
	// joiningName holds the key and the certificate request while the agent joins. After a crash the agent reuses them, because a
	// used token is valid only for the same key.
	joiningName = "joining.pem"
	// adoptionName is like joiningName, for an agent that gets its first certificate without a token. A client agent creates the
	// file at its first start.
	adoptionName = "adoption.pem"
	tokenName    = "join-token" // the ID of the last join token that the agent has seen
)

func (a Agent) path(name string) string { return filepath.Join(a.DataDir, "authority", name) }

// addrText returns Addr for a request, or "" if it is not known.
func (a Agent) addrText() string {
	if !a.Addr.IsValid() {
		return ""
	}
	return a.Addr.String()
}

// CertFile returns the name of the file with the agent's certificate and key.
func (a Agent) CertFile() string { return a.path(certName) }

// CAsFile returns the name of the file with the CAs that the agent trusts.
func (a Agent) CAsFile() string { return a.path(rootsName) }

// issue returns a certificate that this server issues to itself for a request. server has its name and its join time.
func (a Agent) issue(ca *authority.Authority, root *wire.CARoot, request []byte, server authority.Member, lifetime time.Duration) ([]byte, error) {
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return nil, err
	}
	server.Role, server.Datacenter, server.Domain, server.Addr = tlsutil.RoleServer, a.Datacenter, a.Domain, a.Addr
	return ca.Issue(root, pub, server, lifetime)
}

// Join makes the agent a member of the cluster that the token names. It returns the answer of
// the cluster. If it fails, it can be called again with the same token.
func (a Agent) Join(ctx context.Context, servers Servers, token *authority.JoinToken) (*wire.Membership, error) {
	key, request, proof, err := a.provenRequest(joiningName)
	if err != nil {
		return nil, err
	}
	req := &wire.JoinRequest{
		TokenID: token.ID, Secret: token.Secret(), Node: a.Node, Addr: a.addrText(), Server: a.Server, Request: request, KeepsKey: true,
		Statement: a.Statement().Ref(),
	}
	m, server, err := servers.tryEach(ctx, func(addr string) (*wire.Membership, error) {
		m, err := servers.call(ctx, addr, a.targetOfToken(token), proof, wire.MethodAuthorityJoin, req)
		if a.Server && errors.Is(err, wire.ErrNoLeader) {
			err = fmt.Errorf("%w. If the cluster needs this server for its quorum, restart it with its previous certificate and "+
				"without the join token, and add another server first", err)
		}
		return m, err
	})
	if errors.Is(err, wire.ErrRevoked) { // an earlier attempt has got a row for this key, and the next one needs another
		err = errors.Join(err, os.Remove(a.path(joiningName)))
	}
	if err != nil {
		return nil, err
	}
	if err := a.save(m, key, a.newcomerSettings(m, server)); err != nil {
		return nil, err
	}
	return m, errors.Join(os.Remove(a.path(joiningName)), os.RemoveAll(a.path(adoptionName)), a.startTrustAt(m), a.RememberToken(token))
}

// newcomerSettings returns the settings of an agent that has joined through server, besides those that save takes from m.
func (a Agent) newcomerSettings(m *wire.Membership, server Server) *settings {
	s := &settings{NodeName: a.ChosenNode, RetryJoin: []string{server.Join}}
	s.Access.copyFrom(m)
	return s
}

// RememberToken remembers a join token, without its secret, for HasSeen.
func (a Agent) RememberToken(token *authority.JoinToken) error {
	return atomicfile.Write(a.path(tokenName), []byte(token.ID+"\n"), tlsutil.KeyMode)
}

// HasSeen reports whether token was the last one given to RememberToken or Join. People leave a used token
// in the command that starts the agent, so a token alone does not mean that the agent should join again.
func (a Agent) HasSeen(token *authority.JoinToken) bool {
	id, err := os.ReadFile(a.path(tokenName))
	return err == nil && string(bytes.TrimSpace(id)) == token.ID
}

// loadOrCreateRequest returns the agent's key and its certificate request from the file with this name. It makes them if there are
// none yet.
func (a Agent) loadOrCreateRequest(name string) (key, request []byte, err error) {
	path := a.path(name)
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	// The file has two PEM blocks: the key, and then the request. If the request is missing or invalid, both are made again.
	const kind = "CERTIFICATE REQUEST"
	key, _, _ = bytes.Cut(b, []byte("-----BEGIN "+kind))
	if block, _ := pem.Decode(b[len(key):]); block != nil {
		if _, err := tlsutil.RequestedKey(block.Bytes); err == nil {
			return key, block.Bytes, nil
		}
	}
	if key, request, err = tlsutil.NewRequest(); err != nil {
		return nil, nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, nil, err
	}
	keyAndRequest := slices.Concat(key, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: request}))
	return key, request, atomicfile.Write(path, keyAndRequest, tlsutil.KeyMode)
}

// provenRequest is like loadOrCreateRequest. It also returns proof, which the agent presents in a TLS handshake in place of a
// certificate, to show that it has the private key.
func (a Agent) provenRequest(name string) (key, request, proof []byte, err error) {
	if key, request, err = a.loadOrCreateRequest(name); err != nil {
		return nil, nil, nil, fmt.Errorf("generate a key: %w", err)
	}
	if proof, err = tlsutil.KeyProof(key); err != nil {
		return nil, nil, nil, fmt.Errorf("%s: %w", a.path(name), err)
	}
	return key, request, proof, nil
}

// settings is the content of member.json. The keys are those of a configuration file.
type settings struct {
	NodeName              string `json:"node_name,omitempty"`
	Datacenter            string `json:"datacenter"`
	Domain                string `json:"domain"`
	Encrypt               []byte `json:"encrypt,omitempty"`
	EncryptVerifyIncoming bool   `json:"encrypt_verify_incoming"`
	EncryptVerifyOutgoing bool   `json:"encrypt_verify_outgoing"`
	TLS                   struct {
		Defaults struct {
			CAFile   string `json:"ca_file,omitempty"`
			CertFile string `json:"cert_file,omitempty"`
			KeyFile  string `json:"key_file,omitempty"`
		} `json:"defaults"`
		InternalRPC struct {
			VerifyIncoming       bool `json:"verify_incoming"`
			VerifyOutgoing       bool `json:"verify_outgoing"`
			VerifyServerHostname bool `json:"verify_server_hostname"`
		} `json:"internal_rpc"`
	} `json:"tls"`
	RetryJoin       []string `json:"retry_join,omitempty"`
	BootstrapExpect int      `json:"bootstrap_expect,omitempty"`
	// ClusterStep is the encryption step that the cluster has decided with lictor secure. Without it, the settings in member.json are
	// only defaults. With it, they override weaker settings in the operator's files: see package config.
	ClusterStep    string `json:"cluster_step,omitempty"`
	ClusterAPI     string `json:"cluster_api,omitempty"` // the cluster's decision about the HTTP API
	AllowPlaintext bool   `json:"encrypt_allow_plaintext,omitempty"`
	// ReplacesCert means that the certificate replaces the one in the agent's configuration.
	ReplacesCert bool `json:"cluster_certificate,omitempty"`

	Access accessSettings `json:"-"` // stored in acl.json, which only save writes
}

// text returns the content of member.json.
func (s *settings) text() ([]byte, error) {
	b, err := json.MarshalIndent(s, "", "  ")
	return append(b, '\n'), err
}

// setEncryption copies the cluster's encryption settings and its step into s.
func (s *settings) setEncryption(m wire.MemberSettings, step wire.SecureStep) {
	s.EncryptVerifyIncoming, s.EncryptVerifyOutgoing = m.GossipVerifyIncoming, m.GossipVerifyOutgoing
	rpc := &s.TLS.InternalRPC
	rpc.VerifyIncoming, rpc.VerifyOutgoing, rpc.VerifyServerHostname = m.VerifyIncoming, m.VerifyOutgoing, m.VerifyServerHostname
	s.ClusterStep, s.ClusterAPI, s.AllowPlaintext = step.String(), "", false
	if m.API != wire.APIAsConfigured {
		s.ClusterAPI = m.API.String()
	}
}

// save writes the files of a member. s has the settings that are not in m. If the agent could not start with the certificate in m,
// save returns an error and writes nothing.
func (a Agent) save(m *wire.Membership, key []byte, s *settings) error {
	return a.saveWith(m, key, s, func() error { return a.writeRevocations(m.Revoked) })
}

// saveWith is like save, but leaves the revocations to saveRevocations.
func (a Agent) saveWith(m *wire.Membership, key []byte, s *settings, saveRevocations func() error) error {
	a.Datacenter, a.Domain = m.Datacenter, m.Domain
	if err := a.check(m, key); err != nil {
		return err
	}
	s.Datacenter, s.Domain = m.Datacenter, m.Domain
	s.Encrypt = nil
	if len(m.GossipKeys) > 0 {
		s.Encrypt = m.GossipKeys[0]
	}
	s.setEncryption(m.Settings, m.Step)
	files := &s.TLS.Defaults
	files.CAFile, files.CertFile, files.KeyFile = rootsName, certName, certName // config looks for them beside member.json
	text, err := s.text()
	if err != nil {
		return err
	}
	// The agent must always trust the CA of its certificate, even after a crash between two writes. So save writes the old and the
	// new CAs together, then the certificate, and then the new CAs alone.
	roots := []byte(m.Roots)
	oldRoots, _ := os.ReadFile(a.path(rootsName))
	oldAndNewRoots, err := tlsutil.MergeCAs(roots, oldRoots)
	if err != nil { // the present file is damaged
		oldAndNewRoots = roots
	}
	type file struct {
		name    string
		content []byte
	}
	list := []file{
		{keySinceName, []byte(m.GossipKeysSince.UTC().Format(time.RFC3339) + "\n")},
		{rootsName, oldAndNewRoots},
		{certName, slices.Concat([]byte(m.Certificate), key)},
	}
	if !bytes.Equal(oldAndNewRoots, roots) {
		list = append(list, file{rootsName, roots})
	}
	if err := a.saveAccess(s.Access); err != nil {
		return fmt.Errorf("write the membership: %w", err)
	}
	if err := saveRevocations(); err != nil {
		return fmt.Errorf("write the membership: %w", err)
	}
	for _, f := range append(list, file{settingsName, text}) { // member.json comes last, because it makes the agent a member
		if err := a.write(f.name, f.content); err != nil {
			return fmt.Errorf("write the membership: %w", err)
		}
	}
	return nil
}

// write replaces a file in the folder authority, unless it has this content already.
func (a Agent) write(name string, content []byte) error {
	return atomicfile.Write(a.path(name), content, tlsutil.KeyMode)
}

// check returns an error if the certificate in m would not work here.
func (a Agent) check(m *wire.Membership, key []byte) error {
	stanza := tlsutil.Stanza{
		CAPEM: []byte(m.Roots), CertPEM: []byte(m.Certificate), KeyPEM: key,
		VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}
	_, err := tlsutil.Check(tlsutil.Config{InternalRPC: stanza, Datacenter: a.Datacenter, Domain: a.Domain, Server: a.Server}, time.Now())
	if err == nil {
		err = a.peers(m.Roots).CheckRPC(stanza.CertPEM, authority.AgentRole(a.Server))
	}
	if err == nil {
		return nil
	}
	if clockWarning := ClockWarning(m.Time, time.Now()); clockWarning != "" {
		return fmt.Errorf("%s; the new certificate is unusable here: %w", clockWarning, err)
	}
	return fmt.Errorf("the new certificate is unusable: %w", err)
}

// peers returns the agents that verify this one with these CAs, in PEM.
func (a Agent) peers(cas string) tlsutil.Peers {
	return tlsutil.Peers{CAs: []byte(cas), Datacenter: a.Datacenter, Domain: a.Domain}
}

// ClockWarning returns a sentence with both times if the clocks of a server and of this machine
// differ by more than tlsutil.Backdate. Otherwise it returns "".
func ClockWarning(serverTime, localTime time.Time) string {
	if serverTime.IsZero() || serverTime.Sub(localTime).Abs() <= tlsutil.Backdate {
		return ""
	}
	return fmt.Sprintf("the clocks differ: it is %s here and %s on the server; fix whichever clock is wrong",
		localTime.UTC().Format(time.RFC3339), serverTime.UTC().Format(time.RFC3339))
}
