// Package enroll asks the servers for an agent's certificate, and stores the answer; package membership decides when.
// The first server founds the cluster. Every other agent joins it with a token. Both need no file from anybody.
//
// An agent is a member if the file member.json exists in the folder authority of its data
// directory. That file is written last, so after a crash there is either no membership or a
// whole one. The package config reads it as a part of the agent's configuration.
//
// The agent trusts the servers that the join token describes, and nobody else. It never
// sends its private key.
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
	"os"
	"path/filepath"
	"slices"
	"time"

	"lictor/agent/server/security/authority"
	"lictor/atomicfile"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Agent is an agent that becomes a member or is one.
type Agent struct {
	DataDir            string
	Node               string
	ChosenNode         string // the node name that the user has set; "" if it is the host name
	Server             bool
	Datacenter, Domain string
	KeyExchanges       []tls.CurveID // that the agent permits for RPC
	// How the agent's gossip pool encrypts before it becomes a member. It stays as strict.
	GossipVerifyIncoming, GossipVerifyOutgoing bool
	// Unnamed means that the agent has a certificate that names no role. The one from the cluster
	// replaces it.
	Unnamed bool
}

// The files of a member, besides the CA with its key.
const (
	certName     = "member.pem" // the agent's certificate and its key
	rootsName    = "roots.pem"
	revokedName  = "revoked.json"
	settingsName = "member.json"
	keySinceName = "gossip-key-since"
	// joiningName has the key and the certificate request while the agent joins. After a
	// crash the agent uses them again, because the token works again only for the same key.
	joiningName = "joining.pem"
	caName      = "ca-key.pem" // see package authority
	tokenName   = "join-token" // the ID of the last join token that the agent has seen
)

func (a Agent) path(name string) string { return filepath.Join(a.DataDir, "authority", name) }

// CertFile returns the name of the file with the agent's certificate and key.
func (a Agent) CertFile() string { return a.path(certName) }

// CAsFile returns the name of the file with the CAs that the agent trusts.
func (a Agent) CAsFile() string { return a.path(rootsName) }

// Founding has the settings for a new cluster.
type Founding struct {
	ClusterID string // "" means a random one
	GossipKey []byte
	Lifetime  time.Duration // of the server's certificate
}

// Found makes the agent the first server of a new cluster. All agents of the cluster encrypt
// gossip and RPC from the start.
func (a Agent) Found(f Founding) error {
	ca := authority.New(a.DataDir, f.ClusterID)
	root, err := ca.Root()
	if err != nil {
		return err
	}
	key, cert, err := a.issue(ca, root, f.Lifetime)
	if err != nil {
		return err
	}
	m := &wire.Membership{
		Datacenter: a.Datacenter, Domain: a.Domain, Certificate: string(cert), Roots: root.RootCert, GossipKeys: [][]byte{f.GossipKey}, Time: time.Now(),
		Settings: wire.MemberSettings{VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true, GossipVerifyIncoming: true, GossipVerifyOutgoing: true},
	}
	return a.save(m, key, &settings{NodeName: a.ChosenNode, BootstrapExpect: 1})
}

// issue returns a new key, and a certificate that this server issues to itself.
func (a Agent) issue(ca *authority.Authority, root *wire.CARoot, lifetime time.Duration) (key, cert []byte, err error) {
	key, request, err := tlsutil.NewRequest()
	if err != nil {
		return nil, nil, err
	}
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return nil, nil, err
	}
	cert, err = ca.Issue(root, pub, authority.Member{Role: tlsutil.RoleServer, Datacenter: a.Datacenter, Domain: a.Domain, Node: a.Node}, lifetime)
	return key, cert, err
}

// Join makes the agent a member of the cluster that the token names. It returns the answer of
// the cluster. If it fails, it can be called again with the same token.
func (a Agent) Join(ctx context.Context, servers Servers, token *authority.JoinToken) (*wire.Membership, error) {
	key, request, proof, err := a.provenRequest()
	if err != nil {
		return nil, err
	}
	target := tlsutil.JoinTarget{CAHash: token.CAHash, Datacenter: token.Datacenter, Domain: token.Domain, KeyExchanges: a.KeyExchanges}
	m, server, err := servers.ask(ctx, []tlsutil.JoinTarget{target}, proof, wire.MethodAuthorityJoin,
		&wire.JoinRequest{TokenID: token.ID, Secret: token.Secret(), Node: a.Node, Server: a.Server, Request: request})
	if err != nil {
		return nil, err
	}
	if err := a.save(m, key, &settings{NodeName: a.ChosenNode, RetryJoin: []string{server.Join}}); err != nil {
		return nil, err
	}
	return m, errors.Join(os.Remove(a.path(joiningName)), a.NoteToken(token))
}

// NoteToken remembers a join token, without its secret, for HasSeen.
func (a Agent) NoteToken(token *authority.JoinToken) error {
	return atomicfile.Write(a.path(tokenName), []byte(token.ID+"\n"), tlsutil.KeyMode)
}

// HasSeen reports whether token was the last one given to NoteToken or Join. People leave the token
// in the command that starts the agent.
func (a Agent) HasSeen(token *authority.JoinToken) bool {
	id, err := os.ReadFile(a.path(tokenName))
	return err == nil && string(bytes.TrimSpace(id)) == token.ID
}

// request returns the agent's key and its certificate request. It makes them if there are
// none yet.
func (a Agent) request() (key, request []byte, err error) {
	path := a.path(joiningName)
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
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
	both := slices.Concat(key, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: request}))
	return key, request, atomicfile.Write(path, both, tlsutil.KeyMode)
}

// provenRequest is like request. It also returns what shows in a TLS handshake that the agent has the key.
func (a Agent) provenRequest() (key, request, proof []byte, err error) {
	if key, request, err = a.request(); err != nil {
		return nil, nil, nil, fmt.Errorf("make a key: %w", err)
	}
	if proof, err = tlsutil.KeyProof(key); err != nil {
		return nil, nil, nil, fmt.Errorf("%s: %w", a.path(joiningName), err)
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
	// ClusterStep is the step that the cluster has decided with lictor secure. It makes the settings
	// in this file more than defaults: see package config.
	ClusterStep    string `json:"cluster_step,omitempty"`
	ClusterAPI     string `json:"cluster_api,omitempty"` // what it has decided about the HTTP API
	AllowPlaintext bool   `json:"encrypt_allow_plaintext,omitempty"`
	// ReplacesCert means that the certificate replaces the one in the agent's configuration.
	ReplacesCert bool `json:"cluster_certificate,omitempty"`
}

// text returns the content of member.json.
func (s *settings) text() ([]byte, error) {
	b, err := json.MarshalIndent(s, "", "  ")
	return append(b, '\n'), err
}

// take sets the encryption settings that the cluster has reached.
func (s *settings) take(m wire.MemberSettings, step wire.SecureStep) {
	s.EncryptVerifyIncoming, s.EncryptVerifyOutgoing = m.GossipVerifyIncoming, m.GossipVerifyOutgoing
	rpc := &s.TLS.InternalRPC
	rpc.VerifyIncoming, rpc.VerifyOutgoing, rpc.VerifyServerHostname = m.VerifyIncoming, m.VerifyOutgoing, m.VerifyServerHostname
	s.ClusterStep, s.ClusterAPI, s.AllowPlaintext = step.String(), "", false
	if m.API != wire.APIAsConfigured {
		s.ClusterAPI = m.API.String()
	}
}

// save writes the files of a member. s has the settings that are not in m. An answer that the
// agent could not start with changes nothing.
func (a Agent) save(m *wire.Membership, key []byte, s *settings) error {
	a.Datacenter, a.Domain = m.Datacenter, m.Domain
	if err := a.check(m, key); err != nil {
		return err
	}
	s.Datacenter, s.Domain = m.Datacenter, m.Domain
	s.Encrypt = nil
	if len(m.GossipKeys) > 0 {
		s.Encrypt = m.GossipKeys[0]
	}
	s.take(m.Settings, m.Step)
	files := &s.TLS.Defaults
	files.CAFile, files.CertFile, files.KeyFile = rootsName, certName, certName // config looks for them beside member.json
	text, err := s.text()
	if err != nil {
		return err
	}
	revoked, err := json.Marshal(m.Revoked)
	if err != nil {
		return err
	}
	// The agent must trust the CA of its certificate at any time, also if it stops between two files.
	roots := []byte(m.Roots)
	present, _ := os.ReadFile(a.path(rootsName))
	both, err := tlsutil.MergeCAs(roots, present)
	if err != nil { // the present file is damaged
		both = roots
	}
	type file struct {
		name    string
		content []byte
	}
	list := []file{{revokedName, revoked}, {keySinceName, []byte(m.GossipKeysSince.UTC().Format(time.RFC3339) + "\n")}, {rootsName, both}, {certName, slices.Concat([]byte(m.Certificate), key)}}
	if !bytes.Equal(both, roots) {
		list = append(list, file{rootsName, roots})
	}
	for _, f := range append(list, file{settingsName, text}) { // last: it makes the agent a member
		if err := atomicfile.Write(a.path(f.name), f.content, tlsutil.KeyMode); err != nil {
			return fmt.Errorf("write the membership: %w", err)
		}
	}
	return nil
}

// check returns an error if the agent could not start with the certificate in m.
func (a Agent) check(m *wire.Membership, key []byte) error {
	_, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{
			CAPEM: []byte(m.Roots), CertPEM: []byte(m.Certificate), KeyPEM: key,
			VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
		},
		Datacenter: a.Datacenter, Domain: a.Domain, Server: a.Server,
	}, nil)
	if err == nil {
		return nil
	}
	if wrong := WrongClock(m.Time, time.Now()); wrong != "" {
		return fmt.Errorf("%s; the new certificate is of no use here: %w", wrong, err)
	}
	return fmt.Errorf("the new certificate is of no use: %w", err)
}

// WrongClock returns a sentence with both times if the clocks of a server and of this machine
// differ by more than tlsutil.Backdate. Otherwise it returns "".
func WrongClock(server, here time.Time) string {
	if server.IsZero() || server.Sub(here).Abs() <= tlsutil.Backdate {
		return ""
	}
	return fmt.Sprintf("the clocks differ: it is %s here and %s on the server; set the clock that is wrong",
		here.UTC().Format(time.RFC3339), server.UTC().Format(time.RFC3339))
}
