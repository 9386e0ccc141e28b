package membership

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"lictor/agent/config"
	"lictor/agent/membership/enroll"
	"lictor/agent/server/security/authority"
	"lictor/gossip"
	"lictor/tlsutil"
)

// This file is for a member that its cluster does not accept any more: its machine was shut out and is
// in good hands again, it was off for too long, or it has to become a server. With a new join token, it
// becomes a new member on the same data directory. Its services and checks stay.

// rejoin joins with the join token of a member if the agent needs that. changed reports whether the agent
// has a new certificate.
func rejoin(ctx context.Context, cfg *config.Config, who enroll.Agent, o EnrollOptions) (changed bool, err error) {
	const ignores = "This agent has joined its cluster already, and ignores the join token. To join another cluster, give it another data_dir"
	token := newToken(cfg, who, o)
	if token == nil {
		o.Say(ignores)
		return false, nil
	}
	err = stillMember(ctx, cfg, who)
	switch refused := (*enroll.RefusedError)(nil); {
	case err == nil:
		o.Say(ignores)
		return true, who.NoteToken(token)
	case errors.As(err, &refused), errors.Is(err, tlsutil.ErrOtherCluster), errors.Is(err, errOtherRole):
		if errors.Is(err, tlsutil.ErrOtherCluster) {
			err = errors.New("the cluster has another CA now")
		}
		o.Say(fmt.Sprintf("This agent joins again with the new join token: %s", err))
		return true, joinCluster(ctx, cfg, who, o)
	}
	o.Say(fmt.Sprintf("This agent has joined its cluster already, and does not use the new join token, because no server says whether that is necessary: %s", err))
	return false, nil
}

// newToken returns the join token if the agent has not seen it before. People often leave a token in the
// command that starts the agent, or delete its file.
func newToken(cfg *config.Config, who enroll.Agent, o EnrollOptions) *authority.JoinToken {
	if cfg.Member.TokenFile == "-" || cfg.TLS.InternalRPC.CertFile != who.CertFile() {
		return nil // standard input may never end
	}
	text, err := o.Token()
	if err != nil {
		return nil
	}
	token, err := authority.ParseJoinToken(text)
	if err != nil || who.HasSeen(token) {
		return nil
	}
	return token
}

// errOtherRole means that the agent was a client before and is a server now, or the other way round.
var errOtherRole = errors.New("its certificate is for another role")

// stillMember renews the certificate of a member. It returns an error if that fails.
func stillMember(ctx context.Context, cfg *config.Config, who enroll.Agent) error {
	cert, err := who.Certificate()
	if err != nil {
		return err
	}
	if who.Server != strings.HasPrefix(cert.Role, tlsutil.RoleServer.String()+" ") {
		return errOtherRole
	}
	_, err = renewQuickly(ctx, cfg, who)
	return err
}

// forgetGossip forgets the gossip keys and the members in data_dir. They may be from before the agent was
// shut out, or from another cluster. The key of the new membership takes their place.
func forgetGossip(n config.Node) error {
	dir := filepath.Join(n.DataDir, "serf")
	remove := func(name string) error {
		err := os.Remove(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	err := remove("datacenters.json")
	for _, pool := range []string{"local", "remote"} {
		err = errors.Join(err, gossip.ForgetKeys(filepath.Join(dir, pool+".keyring")), remove(pool+".snapshot"))
	}
	if err != nil {
		return fmt.Errorf("forget the gossip of an earlier membership: %w", err)
	}
	return nil
}
