package trust

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/folder"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file gives a server the identity with which it succeeds a cluster that has lost all its servers.

// RestoreOptions say where the CA of a restored cluster comes from. Without them, it is the one in data_dir or in the configuration.
type RestoreOptions struct {
	CAKey []byte // a copy of the lost servers' ca-key.pem, or nil
	NewCA bool   // the operator wants a new CA
}

// LostCluster is what a snapshot says about the CAs and the members of its cluster.
type LostCluster struct {
	CAs         []*wire.CARoot // the active one, and those that it has replaced
	Rows        []*wire.RosterRow
	Revocations []*wire.Revocation
	Plan        *wire.SecurePlan      // may be nil
	Statement   *wire.SignedStatement // the newest one, or nil
}

// statement returns the newest statement, or nil.
func (c LostCluster) statement() (s *roster.Statement) {
	if c.Statement != nil {
		s, _ = roster.ParseSigned(*c.Statement)
	}
	return s
}

// hasReplaced reports whether the cluster has had a CA with the key of root, and went on to another key.
func (c LostCluster) hasReplaced(root *wire.CARoot) bool {
	key := authority.Fingerprint(root)
	hasKey := func(r *wire.CARoot) bool { return authority.Fingerprint(r) == key }
	isActive := slices.ContainsFunc(c.CAs, func(r *wire.CARoot) bool { return r.Active && hasKey(r) })
	return !isActive && (slices.ContainsFunc(c.CAs, hasKey) || c.statement().Retires(key))
}

// countMembers returns the numbers of servers and of clients that had a certificate from the cluster.
func (c LostCluster) countMembers() (servers, clients int) {
	names := map[string]bool{} // a machine has a row for each time that it has joined
	for _, row := range c.Rows {
		switch name := wire.Fold(row.Node); {
		case !roster.IsMember(row, c.Revocations):
		case row.Server:
			servers++
		case !names[name]:
			names[name] = true
			clients++
		}
	}
	return servers, clients
}

// certifiedServers reports whether the servers got their certificates from the cluster.
func (c LostCluster) certifiedServers() bool {
	if c.Plan.HasStep() {
		return c.Plan.Step >= wire.SecureReady
	}
	servers, _ := c.countMembers()
	return servers > 0
}

// domain returns the domain in the certificates of the servers of a datacenter, or "" if no row shows it.
func (c LostCluster) domain(datacenter string) string {
	for _, row := range c.Rows {
		for _, name := range row.DNSNames {
			if domain, ok := strings.CutPrefix(name, tlsutil.ServerName(datacenter, "")); ok && row.Server {
				return domain
			}
		}
	}
	return ""
}

// planToContinue returns the encryption of the restored cluster, or nil for that of a new one. It stays at the saved step, because the
// clients are there, and does not go on with a change. The other datacenters do not know a new CA, so their CAs are dropped with the old one.
func (c LostCluster) planToContinue(origin CAOrigin) *wire.SecurePlan {
	if !c.Plan.HasStep() || c.Plan.Step < wire.SecureReady {
		return nil
	}
	plan := *c.Plan
	plan.Target, plan.Settled, plan.Lowering = plan.Step, true, false
	plan.Keys, plan.RaftIndex = wire.KeyChange{}, wire.RaftIndex{}
	if origin != SameCA {
		plan.Origin, plan.Datacenters = "", nil
	}
	return &plan
}

// CAOrigin says how the CA of a restored cluster relates to the snapshot.
type CAOrigin int

// The origins of a CA.
const (
	NoCA      CAOrigin = iota // connect.enabled is false
	SameCA                    // it is the snapshot's
	UnknownCA                 // the operator has given a CA that the snapshot lacks; it may be newer
	NewCA                     // the snapshot has another one
	FirstCA                   // the snapshot has none
)

// Successor is the first server of a restored cluster.
type Successor struct {
	CA     *wire.CARoot // nil with NoCA
	Origin CAOrigin
	// Member is nil if the servers get no certificates from the cluster: they use their own, or plaintext.
	Member *enroll.FirstServer
	Plan   *wire.SecurePlan // nil unless "lictor secure" has encrypted the lost cluster
	// NewGossipKey is the key that takes the place of encrypt, or nil. UnknownGossipKey means that encrypt stays, although the snapshot's
	// cluster had another key.
	NewGossipKey     []byte
	UnknownGossipKey bool
}

// Save makes the server a member, if it is to be one.
func (s Successor) Save(cfg *EnrollSettings) error {
	if s.Member == nil {
		return nil
	}
	if s.NewGossipKey != nil {
		if err := overruleEncrypt(cfg.Self, s.NewGossipKey); err != nil {
			return err
		}
	}
	return s.Member.Save(s.Plan)
}

// CheckRestore returns an error if this server must not succeed a cluster. The caller must have locked data_dir.
func CheckRestore(ctx context.Context, cfg *EnrollSettings) error {
	dataDir := cfg.Self.DataDir
	if cfg.Self.IsMember() || folder.HasFiles(filepath.Join(dataDir, "raft")) || folder.HasFiles(filepath.Join(dataDir, "serf")) {
		return fmt.Errorf("data_dir %s has the data of an agent. If its cluster is lost, move the content of that folder away", dataDir)
	}
	if err := checkNoJoinToken(cfg); err != nil {
		return err
	}
	if addr := runningServer(ctx, &cfg.Settings); addr != "" {
		return fmt.Errorf("a server is running at %s, which is listed in retry_join. If its cluster is lost, stop it. "+
			"To rehearse a restore on a spare machine, remove retry_join from the configuration there", addr)
	}
	return ctx.Err()
}

// NewSuccessor stores the CA in data_dir, and makes this server's certificate, if the lost cluster or the configuration calls for one.
func NewSuccessor(cfg *EnrollSettings, lost LostCluster, o RestoreOptions) (s Successor, err error) {
	isMember := cfg.wantsToEnroll() || lost.certifiedServers()
	switch {
	case cfg.CAIsOff && (isMember || o.CAKey != nil):
		return s, errors.New("connect.enabled is false, which leaves the cluster without a CA. Remove that setting")
	case cfg.CAIsOff:
		return s, nil
	}
	ca := authority.NewWith(cfg.Self.DataDir, cfg.CA)
	if s.CA, s.Origin, err = chooseCA(ca, lost, o); err != nil {
		return s, err
	}
	if err := s.tryCA(ca, cfg.Self, isMember); err != nil {
		return s, fmt.Errorf("%w. To restore with a new CA, pass -new-ca, and no CA in -ca-key or connect.ca_config", err)
	}
	if !isMember {
		return s, nil
	}
	// After "lictor secure", cert_file may stay in the configuration, and the clients accept a certificate from the cluster's CA in its
	// place. But a new CA may have to shut out a thief, who has the files too.
	self := cfg.Self
	self.ReplacesCert = cfg.CertFile != ""
	wasSecured, keepsCA := lost.Plan.HasStep() && lost.certifiedServers(), s.Origin == SameCA || s.Origin == UnknownCA
	if self.ReplacesCert && !(wasSecured && keepsCA) {
		return s, errOwnCertificate
	}
	if _, clients := lost.countMembers(); s.Origin == NewCA && clients > 0 && !o.NewCA {
		return s, fmt.Errorf("the snapshot has %s that would refuse a new CA. Pass your copy of the servers' authority/ca-key.pem "+
			"with -ca-key. If that key is lost or stolen, pass -new-ca, and give each client a join token", plural.Count(clients, "client"))
	}
	if domain := lost.domain(cfg.Self.Datacenter); domain != "" && !strings.EqualFold(domain, cfg.Self.Domain) && cfg.ChosenDomain == "" {
		return s, fmt.Errorf("the snapshot is from a cluster with the domain %q. Set domain in this server's configuration", domain)
	}
	options := clusterOptions(cfg)
	if err := s.judgeEncrypt(cfg, lost, o); err != nil {
		return s, err
	}
	if s.NewGossipKey != nil {
		options.GossipKey = s.NewGossipKey
	}
	s.Plan = lost.planToContinue(s.Origin)
	s.Member, err = self.NewFirstServer(s.CA, options)
	return s, err
}

// tryCA returns an error if the restored cluster could not work with its CA. The snapshot's own CA has to do only what this server needs to
// start: a fault that the cluster has lived with must not prevent its restore.
func (s *Successor) tryCA(ca *authority.Authority, self enroll.Agent, isMember bool) error {
	var kinds authority.Kinds
	if isMember {
		kinds = authority.ForMembers
	}
	if s.Origin == SameCA {
		return ca.Try(s.CA, self.Trial(kinds))
	}
	caPEM, err := ca.Export(s.CA.ID)
	if err != nil {
		return err
	}
	return self.Trial(kinds | authority.ForServices).Admit(caPEM)
}

// judgeEncrypt decides about the gossip key in the configuration. The clients follow the new server to its key, so that must not be one
// that a thief may have: a key that the cluster has replaced, or any old key if the CA must be new.
func (s *Successor) judgeEncrypt(cfg *EnrollSettings, lost LostCluster, o RestoreOptions) error {
	if cfg.GossipKey == nil {
		return nil
	}
	statement := lost.statement()
	switch key := gossip.Fingerprint(cfg.GossipKey); {
	case !o.NewCA && !statement.ReplacesGossipKey(key):
		s.UnknownGossipKey = statement != nil && statement.GossipKey != key
	case cfg.KeepsKeyring:
		s.NewGossipKey = gossip.NewKey()
	default:
		return errors.New("encrypt has a gossip key that the restored cluster must not use again. Remove that setting")
	}
	return nil
}

// chooseCA returns the CA of the restored cluster, whose key is then in ca.
func chooseCA(ca *authority.Authority, lost LostCluster, o RestoreOptions) (*wire.CARoot, CAOrigin, error) {
	if o.CAKey != nil {
		if err := ca.Install(o.CAKey); err != nil {
			return nil, NoCA, fmt.Errorf("the CA's key: %w", err)
		}
	}
	_, err := ca.Current()
	isGiven := !errors.Is(err, authority.ErrNoKey) || ca.Configured() != nil
	root, err := ca.LoadOrCreate()
	if err != nil {
		return nil, NoCA, err
	}
	active := slices.IndexFunc(lost.CAs, func(r *wire.CARoot) bool { return r.Active })
	switch {
	case isGiven && o.NewCA:
		return nil, NoCA, errors.New("data_dir/authority/ca-key.pem or connect.ca_config has a CA. Remove it, or leave out -new-ca")
	case active < 0:
		return root, FirstCA, nil
	case lost.CAs[active].ID == root.ID:
		return lost.CAs[active], SameCA, nil // the key file may still have cross-signatures that the cluster has dropped
	case lost.hasReplaced(root):
		return nil, NoCA, fmt.Errorf("the key is that of %q, which the cluster had replaced with %q before the snapshot. "+
			"Pass the later key with -ca-key. If you do not have it, pass -new-ca instead", root.Name, lost.CAs[active].Name)
	case isGiven:
		return root, UnknownCA, nil
	}
	return root, NewCA, nil
}
