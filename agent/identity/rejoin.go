package identity

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"lictor/agent/identity/authority"
	"lictor/agent/identity/enroll"
	"lictor/gossip"
	"lictor/tlsutil"
)

// This file handles a member that needs a new identity: its machine was evicted and is trusted again, it was off for too long, or
// it changes its role. With a new join token, the agent becomes a new member on the same data directory. Its services and checks
// stay.

// rejoin handles a member that is started with a join token. If the token is new, rejoin first tries to renew the old certificate. It
// uses the token only if the servers refuse the renewal, if they belong to another cluster, or if the certificate is for the other
// role. If no server answers, the agent starts with its old certificate. changed reports whether the agent has a new certificate.
func rejoin(ctx context.Context, cfg *EnrollSettings, self enroll.Agent, o EnrollOptions) (changed bool, err error) {
	const ignoresToken = "This agent has joined its cluster already, and ignores the join token. " +
		"To join another cluster, give it another data_dir"
	token := unseenJoinToken(cfg, self, o)
	if token == nil {
		o.Say(ignoresToken)
		return false, nil
	}
	// A stolen server may have the key of a CA that the cluster has dropped, so a token for that CA could lead to the attacker.
	namesDroppedCA, err := self.HasDropped(token.CAHash)
	if err != nil {
		return false, err
	}
	if namesDroppedCA {
		o.Say(fmt.Sprintf("This agent ignores the join token, because the token names a CA that the cluster has dropped. "+
			"If the cluster has that CA again, from a backup, delete %s and restart the agent", self.DroppedCAsFile()))
		return false, nil
	}
	o.Say("Checking whether this agent needs the new join token")
	err = renewIfStillMember(ctx, cfg, self)
	_, refused := errors.AsType[*enroll.RefusedError](err)
	switch {
	case err == nil:
		o.Say(ignoresToken)
		if !self.Trusts(token.CAHash) {
			o.Say("Warning: the join token names another CA than that of the server that has answered. If that server was shut out " +
				"(lictor evict), stop it or block its port 8300, and restart this agent with another new token")
		}
		return true, self.RememberToken(token)
	case refused, errors.Is(err, tlsutil.ErrOtherCluster), errors.Is(err, errOtherRole):
		if errors.Is(err, tlsutil.ErrOtherCluster) {
			err = errors.New("the cluster has another CA now")
		}
		o.Say(fmt.Sprintf("This agent joins again with the new join token: %s", err))
		return true, joinCluster(ctx, cfg, self, o)
	}
	o.Say(fmt.Sprintf("This agent has joined its cluster already, and does not use the new join token, "+
		"because no server says whether that is necessary: %s. If the agent stays out of the cluster, restart it", err))
	return false, nil
}

// unseenJoinToken returns the join token if the agent has not seen it before, and otherwise nil. People often leave a used token in
// the command that starts the agent, or delete its file, so a token that cannot be read is no error.
//
// It does not read a token from standard input, which may never end. It also returns nil if the agent uses an operator's certificate.
func unseenJoinToken(cfg *EnrollSettings, self enroll.Agent, o EnrollOptions) *authority.JoinToken {
	if cfg.JoinTokenOnStdin || !cfg.usesClusterCertificate() {
		return nil
	}
	text, err := o.Token()
	if err != nil {
		return nil
	}
	token, err := authority.ParseJoinToken(text)
	if err != nil || self.HasSeen(token) {
		return nil
	}
	return token
}

// errOtherRole means that the agent was a client before and is a server now, or the other way round.
var errOtherRole = errors.New("its certificate is for another role")

// rejoinTimeout limits the one round of calls that decides whether a new token is needed. A running agent never uses its token, so there
// is no second try before the next start. The round must therefore outlast slow servers, and the dials to machines that are off. But it
// must end within the 90 seconds that systemd waits for a start.
const rejoinTimeout = 45 * time.Second

// rejoinStagger is how long a server that is off or frozen delays the call to the next server.
const rejoinStagger = 500 * time.Millisecond

// renewIfStillMember finds out whether the cluster still accepts this member, by renewing its certificate. It returns errOtherRole if
// the certificate is for the other role, and otherwise the error of the renewal.
func renewIfStillMember(ctx context.Context, cfg *EnrollSettings, self enroll.Agent) error {
	cert, err := self.Certificate()
	if err != nil {
		return err
	}
	if self.Server != isServerCertificate(cert) {
		return errOtherRole
	}
	ctx, cancel := context.WithTimeout(ctx, rejoinTimeout)
	defer cancel()
	servers := serversWithoutRetry(&cfg.Settings, sayNothing)
	servers.Stagger = rejoinStagger
	_, err = self.Renew(ctx, servers, nil)
	return err
}

// HomeFile is the file in data_dir/serf in which a client agent records which cluster it belongs to.
const HomeFile = "cluster.json"

// forgetGossip deletes the gossip keys and member lists in data_dir. They may be from before an eviction, or from another cluster.
// The gossip key of the new membership replaces them.
func forgetGossip(dataDir string) error {
	dir := filepath.Join(dataDir, "serf")
	remove := func(name string) error {
		err := os.Remove(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	err := errors.Join(remove("datacenters.json"), remove(HomeFile))
	for _, pool := range []string{"local", "remote"} {
		err = errors.Join(err, gossip.ForgetKeys(filepath.Join(dir, pool+".keyring")), remove(pool+".snapshot"))
	}
	if err != nil {
		return fmt.Errorf("forget the gossip of an earlier membership: %w", err)
	}
	return nil
}
