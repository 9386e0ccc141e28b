package identity

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"lictor/agent/identity/authority"
	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/internal/folder"
	"lictor/internal/plural"
	"lictor/rpc/wire"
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
	Plan        *wire.SecurePlan // may be nil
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
		return c.Plan.Step > wire.SecurePlain
	}
	servers, _ := c.countMembers()
	return servers > 0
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
// hasCA is false if connect.enabled is.
func NewSuccessor(cfg *EnrollSettings, lost LostCluster, o RestoreOptions, hasCA bool) (s Successor, err error) {
	isMember := cfg.wantsToEnroll() || lost.certifiedServers()
	switch {
	case !hasCA && (isMember || o.CAKey != nil):
		return s, errors.New("connect.enabled is false, which leaves the cluster without a CA. Remove that setting")
	case !hasCA:
		return s, nil
	case isMember && cfg.CertFile != "":
		return s, errOwnCertificate
	}
	if s.CA, s.Origin, err = chooseCA(authority.NewWith(cfg.Self.DataDir, cfg.CA), lost, o); err != nil {
		return s, err
	}
	if _, clients := lost.countMembers(); isMember && s.Origin == NewCA && clients > 0 && !o.NewCA {
		return s, fmt.Errorf("the snapshot has %s that would refuse a new CA. Pass your copy of the servers' authority/ca-key.pem "+
			"with -ca-key. If that key is lost or stolen, pass -new-ca, and give each client a join token", plural.Count(clients, "client"))
	}
	if isMember {
		s.Member, err = cfg.Self.NewFirstServer(s.CA, clusterOptions(cfg))
	}
	return s, err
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
	root, err := ca.Root()
	if err != nil {
		return nil, NoCA, err
	}
	isSaved := func(r *wire.CARoot) bool { return r.ID == root.ID }
	active := slices.IndexFunc(lost.CAs, func(r *wire.CARoot) bool { return r.Active })
	switch {
	case isGiven && o.NewCA:
		return nil, NoCA, errors.New("data_dir/authority/ca-key.pem or connect.ca_config has a CA. Remove it, or leave out -new-ca")
	case active < 0:
		return root, FirstCA, nil
	case isSaved(lost.CAs[active]):
		return lost.CAs[active], SameCA, nil // the key file may still have cross-signatures that the cluster has dropped
	case slices.ContainsFunc(lost.CAs, isSaved):
		return nil, NoCA, fmt.Errorf("the key is that of %q, which the cluster had replaced with %q before the snapshot. "+
			"Pass the later key with -ca-key. If you do not have it, pass -new-ca instead", root.Name, lost.CAs[active].Name)
	case isGiven:
		return root, UnknownCA, nil
	}
	return root, NewCA, nil
}
