package identity

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config/discover/clouds"
	"lictor/agent/identity/authority"
	"lictor/agent/identity/datadir"
	"lictor/agent/identity/enroll"
	"lictor/gossip"
	"lictor/internal/folder"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has what happens before the agent starts. A new agent creates a cluster or joins one. For a member, see resume.go.

// EnrollOptions are the options of Enroll that are not in the configuration.
type EnrollOptions struct {
	Token func() (string, error) // reads the join token or the token of auto_config; called only if the agent needs it
	Say   func(string)           // gets a line of text for each step
}

// Enroll prepares the agent's membership before the agent starts:
//
//   - An agent that is not a member yet joins a cluster with a join token or with auto_config, or creates a cluster, if cfg asks for
//     that.
//   - A member renews its certificate if necessary. It uses a join token only if the token is new and the certificate is of no use
//     any more: see resume.go.
//
// changed means that Enroll has written a certificate or settings to data_dir, so the caller must load the configuration again.
// changed has no meaning if there is an error.
func Enroll(ctx context.Context, cfg *EnrollSettings, o EnrollOptions) (changed bool, err error) {
	wantsToEnroll := cfg.HasJoinToken || cfg.UsesAutoConfig || cfg.CreatesCluster
	if !cfg.Enrolled && !wantsToEnroll {
		return false, nil
	}
	dir, err := datadir.Open(cfg.stateDir())
	if err != nil {
		return false, err
	}
	defer dir.Close()
	self := cfg.Self
	switch {
	case cfg.Enrolled:
		return resume(ctx, cfg, o)
	case cfg.HasJoinToken:
		return true, joinCluster(ctx, cfg, self, o)
	case cfg.UsesAutoConfig:
		return true, joinWithAutoConfig(ctx, cfg, self, o)
	}
	return true, createCluster(ctx, cfg, self, o.Say)
}

// createCluster makes this server the first of a new cluster. It refuses if the server belongs to a cluster already, or seems
// meant to join one, because two clusters are hard to merge.
func createCluster(ctx context.Context, cfg *EnrollSettings, self enroll.Agent, say func(string)) error {
	const prefix = "cannot found a new cluster (authority): "
	switch {
	case folder.HasFiles(filepath.Join(self.DataDir, "raft")):
		return fmt.Errorf(prefix+"data_dir %s has the data of a server that belongs to a cluster already. Remove authority.enabled, "+
			"or give this server a new data_dir", self.DataDir)
	case cfg.CertFile != "":
		return errors.New(prefix + "cert_file is set, but the cluster makes its certificates itself. Remove the TLS files from the configuration")
	case cfg.BootstrapExpect > 1:
		return fmt.Errorf(prefix+"bootstrap_expect is %d, but the first server starts alone. Remove the setting, "+
			"and add the other servers with join tokens", cfg.BootstrapExpect)
	case !cfg.RetryJoin.isEmpty() && !cfg.Bootstrap:
		return errors.New(prefix + "retry_join names other agents. To join their cluster, give this server a token from one of its " +
			"servers (lictor join-token create -server). To found a new cluster, set bootstrap_expect to 1")
	}
	if addr := runningServer(ctx, &cfg.Settings); addr != "" {
		return fmt.Errorf(prefix+"a server runs at %s, which retry_join names. To join its cluster, give this server a token from there "+
			"(lictor join-token create -server). To found another cluster, remove that address from retry_join", addr)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	key := cfg.GossipKey
	if key == nil {
		key = gossip.NewKey()
	}
	if err := self.CreateCluster(enroll.ClusterOptions{CA: cfg.CA, GossipKey: key, Lifetime: cfg.CertificateTTL}); err != nil {
		return fmt.Errorf("found the cluster: %w", err)
	}
	say(fmt.Sprintf("Founded a new cluster in datacenter %s. It has its own CA, and encrypts gossip and RPC", self.Datacenter))
	say("To add an agent, make a join token for it: lictor join-token create (for a server: -server)")
	return nil
}

// serverSearchTimeout limits the search of runningServer.
const serverSearchTimeout = 3 * time.Second

// runningServer returns an address of retry_join whose RPC port is open, or "". It assumes that a server runs behind an open port,
// because an agent without a certificate cannot find out more. Servers that wait for a join token of the new cluster do not listen yet,
// so they are not found.
func runningServer(ctx context.Context, cfg *Settings) string {
	ctx, cancel := context.WithTimeout(ctx, serverSearchTimeout)
	defer cancel()
	list, _ := retryJoinServers(cfg, nil).Find(ctx) // even after an error, list has the fixed addresses of retry_join
	var dialer net.Dialer
	if source := cfg.Source; source.IsValid() {
		dialer.LocalAddr = &net.TCPAddr{IP: source.AsSlice()}
	}
	openAddrs := make([]string, len(list))
	var dialing sync.WaitGroup
	for i, s := range list {
		dialing.Go(func() {
			if conn, err := dialer.DialContext(ctx, "tcp", s.Addr); err == nil {
				conn.Close()
				openAddrs[i] = s.Addr
				cancel()
			}
		})
	}
	dialing.Wait()
	return cmp.Or(openAddrs...)
}

// joinCluster joins the cluster that the join token names.
func joinCluster(ctx context.Context, cfg *EnrollSettings, self enroll.Agent, o EnrollOptions) error {
	text, err := o.Token()
	if err != nil {
		return fmt.Errorf("read the join token: %w", err)
	}
	token, err := authority.ParseJoinToken(text)
	if err != nil {
		return err
	}
	for _, s := range []struct{ key, own, cluster string }{
		{"datacenter", cfg.ChosenDatacenter, token.Datacenter}, {"domain", cfg.ChosenDomain, token.Domain},
	} {
		if s.own != "" && !strings.EqualFold(s.own, s.cluster) {
			return fmt.Errorf("the configuration sets %s to %q, but the join token is for a cluster whose %s is %q. Remove the setting, "+
				"or use a token of the other cluster", s.key, s.own, s.key, s.cluster)
		}
	}
	for _, addr := range cfg.RetryJoin.Fixed {
		// With the RPC or HTTP port in retry_join, the agent would get its certificate, because that call uses only the host. But
		// it could not join the gossip afterwards.
		if _, port, _ := net.SplitHostPort(addr); port == strconv.Itoa(cfg.RPCPort) || port == strconv.Itoa(cfg.HTTPPort) {
			return fmt.Errorf("retry_join %s has a port that is not for gossip. Remove the port, or use the server's ports.serf_lan (8301)", addr)
		}
	}
	m, err := self.Join(ctx, retryJoinServers(&cfg.Settings, o.Say), token)
	if _, refused := errors.AsType[*enroll.RefusedError](err); refused {
		return fmt.Errorf("%w\n%s", err, adviceAfterRefusal(err, self))
	}
	if err != nil {
		return fmt.Errorf("join the cluster: %w", err)
	}
	// data_dir may still have the gossip keys and member lists of an earlier membership.
	if err := forgetGossip(self.DataDir); err != nil {
		return err
	}
	role := "client"
	if self.Server {
		role = "server"
	}
	o.Say(fmt.Sprintf("Joined datacenter %s as %s %s. The token is not needed any more", m.Datacenter, role, self.Node))
	o.Say("Encryption of the cluster: " + describeEncryption(m))
	tellAccessControl(cfg, m, o.Say)
	clusterHasKey := slices.ContainsFunc(m.GossipKeys, func(key []byte) bool { return subtle.ConstantTimeCompare(key, cfg.GossipKey) == 1 })
	// An agent that joins again gets no warning: its gossip key may come from its last membership, and not from the operator.
	if cfg.GossipKey != nil && !clusterHasKey && !cfg.Enrolled {
		o.Say("Warning: the configuration sets encrypt to another gossip key than that of the cluster, and takes precedence. " +
			"Remove encrypt from the configuration")
	}
	tellClock(m, o.Say)
	return nil
}

// adviceAfterRefusal returns advice for the operator after the servers have refused the join token.
func adviceAfterRefusal(err error, self enroll.Agent) string {
	newTokenAdvice := "a new token on a server of the cluster: lictor join-token create"
	if self.Server {
		newTokenAdvice += " -server"
	}
	switch {
	case errors.Is(err, wire.ErrTokenRole) && self.Server:
		return "The token is for a client agent, and this agent is a server. Start it without -server, or make " + newTokenAdvice
	case errors.Is(err, wire.ErrTokenRole):
		return "The token is for a server, and this agent is a client. Start it with -server, or make " + newTokenAdvice
	case errors.Is(err, wire.ErrTokenNode):
		return fmt.Sprintf("This agent has the name %s. Start it with the name that the token is for (-node), or make %s", self.Node, newTokenAdvice)
	}
	return "Make " + newTokenAdvice
}

// tellAccessControl tells the operator if a new client agent has taken over the ACL settings of its servers.
func tellAccessControl(cfg *EnrollSettings, m *wire.Membership, say func(string)) {
	if m.ACL == nil || cfg.SetsACLEnabled {
		return
	}
	say("The servers enforce access control, and so does this agent")
}

// tellClock warns the operator if the clock of this machine differs too much from that of the server that sent m.
func tellClock(m *wire.Membership, say func(string)) {
	if clockWarning := enroll.ClockWarning(m.Time, time.Now()); clockWarning != "" {
		say("Warning: " + clockWarning)
	}
}

// describeEncryption returns, as text, how strictly m tells the agent to encrypt gossip and RPC.
func describeEncryption(m *wire.Membership) string {
	s := m.Settings
	rpc := tlsutil.Settings{HasCert: true, VerifyIncoming: s.VerifyIncoming, VerifyOutgoing: s.VerifyOutgoing}.Posture()
	// Gossip uses no TLS, but has the same postures (levels of encryption, from plain to strict). The gossip key takes the place of the
	// certificate here.
	lan := tlsutil.Settings{
		HasCert: len(m.GossipKeys) > 0, VerifyIncoming: s.GossipVerifyIncoming, VerifyOutgoing: s.GossipVerifyOutgoing,
	}.Posture()
	if len(m.GossipKeys) == 0 {
		lan = tlsutil.Plain
	}
	return fmt.Sprintf("gossip %s, RPC %s", lan, rpc)
}

// retryJoinServers returns the servers in retry_join, with the configured retries.
func retryJoinServers(cfg *Settings, say func(string)) enroll.Servers {
	find := clouds.Find(cfg.RetryJoin.Clouds, hclog.NewNullLogger())
	return enroll.Servers{
		Find: func(ctx context.Context) (list []enroll.Server, err error) {
			found, err := find(ctx)
			for _, addr := range slices.Concat(cfg.RetryJoin.Fixed, found) {
				list = append(list, enroll.ServerAt(addr, cfg.RPCPort))
			}
			return list, err
		},
		From:     cfg.Source,
		Interval: cfg.RetryInterval, Max: cfg.RetryMax, Say: say,
	}
}

// serversWithoutRetry is like retryJoinServers, without retries.
func serversWithoutRetry(cfg *Settings, say func(string)) enroll.Servers {
	s := retryJoinServers(cfg, say)
	s.Max = 1
	return s
}

func sayNothing(string) {}

// isServerCertificate reports whether cert is the certificate of a server. cert.Role is a phrase such as "server of dc1".
func isServerCertificate(cert *tlsutil.Report) bool {
	return strings.HasPrefix(cert.Role, tlsutil.RoleServer.String()+" ")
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
