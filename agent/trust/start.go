package trust

import (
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
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/datadir"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/atomicfile"
	"lictor/internal/folder"
	"lictor/internal/folder/fileowner"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has what happens before the agent starts. A new agent joins a cluster, creates one (see create.go), or waits until it can.
// For a member, see resume.go.

// EnrollOptions are the options of Enroll that are not in the configuration.
type EnrollOptions struct {
	Token func() (string, error) // reads the join token or the token of auto_config; called only if the agent needs it
	Say   func(string)           // gets a line of text for each step
	// Waits gets what a new agent waits for whenever that changes, and "" when the wait is over. It may be nil.
	Waits func(string)
	// InitCommand is the command that creates a cluster on this server, for messages.
	InitCommand string
	// Undecided gets the statements about which a member must still decide, for Config.Unproven. It may be nil.
	Undecided func([]*roster.Statement)
}

// Enroll prepares the agent's membership before the agent starts:
//
//   - An agent that is not a member yet joins a cluster with a join token or with auto_config, or creates a cluster, if cfg asks for
//     that. If it can do neither yet, it waits for its join token, or for CreateCluster in another process.
//   - A member renews its certificate if necessary. It uses a join token only if the token is new and the certificate is of no use
//     any more: see resume.go.
//
// changed means that Enroll has written a certificate or settings to data_dir, so the caller must load the configuration again.
// changed has no meaning if there is an error.
func Enroll(ctx context.Context, cfg *EnrollSettings, o EnrollOptions) (changed bool, err error) {
	if !cfg.Enrolled && !cfg.wantsToEnroll() {
		return false, nil
	}
	if !cfg.Enrolled {
		if err := awaitEnrollment(ctx, cfg, o); err != nil {
			return false, err
		}
	}
	dir, err := datadir.Open(cfg.stateDir())
	if err != nil {
		return false, err
	}
	defer dir.Close()
	self := cfg.Self
	switch {
	case cfg.Enrolled:
		endedBootstrap, err := self.EndBootstrap()
		if atomicfile.IsDiskFull(err) && folder.HasFiles(filepath.Join(self.DataDir, "raft")) {
			endedBootstrap, err = false, nil // a server with Raft data creates no second cluster, and its next start tries again
		}
		if err != nil {
			return false, err
		}
		changed, err := resume(ctx, cfg, o)
		return changed || endedBootstrap, err
	case self.IsMember(): // CreateCluster has run since the configuration was loaded
		return true, nil
	case cfg.HasJoinToken:
		return true, joinCluster(ctx, cfg, self, o)
	case cfg.UsesAutoConfig:
		return true, joinWithAutoConfig(ctx, cfg, self, o)
	}
	if err := checkNoCluster(ctx, cfg); err != nil {
		return false, err
	}
	return true, createCluster(cfg, o.Say)
}

// CheckEnroll judges the settings of an agent that is not a member yet, without using the network. It returns an error if Enroll would
// fail. waitsFor is not "" if Enroll would wait, and says what the operator has to do.
func CheckEnroll(cfg *EnrollSettings, initCommand string) (waitsFor string, err error) {
	const toCreate = "To create a new cluster, run on one server only: "
	switch {
	case cfg.HasJoinToken:
		if err := checkJoinPorts(cfg); err != nil {
			return "", err
		}
		err := checkTokenFile(cfg.JoinTokenFile)
		mayBeFirstServer := cfg.Self.Server && errors.Is(err, errNoTokenYet)
		switch {
		case cfg.RetryJoin.isEmpty() && !mayBeFirstServer:
			return "", errors.New("there is a join token, but \"retry_join\" is not set; set it, or the -retry-join flag, " +
				"to the address of a server in the cluster")
		case err == nil:
			return "", nil
		case !errors.Is(err, errNoTokenYet):
			return "a join token: " + fileowner.Explain(err).Error(), nil
		}
		waitsFor = fmt.Sprintf("a join token in %s. Create one on a server in the cluster: lictor join-token create%s",
			cfg.JoinTokenFile, tokenFlags(cfg.Self))
		if cfg.Self.Server {
			waitsFor += ". " + toCreate + initCommand
		}
		return waitsFor, nil
	case cfg.UsesAutoConfig || !cfg.CreatesCluster:
		return "", nil
	}
	if err := checkFirstServer(cfg); err != nil || cfg.RetryJoin.isEmpty() || cfg.Bootstrap {
		return "", err
	}
	// The servers in retry_join may have a cluster, and be unreachable just now.
	return "a cluster, because retry_join lists other agents. To join their cluster, set join_token_file, and restart this server " +
		"with a token from there (lictor join-token create -server). " + toCreate + initCommand, nil
}

var errNoTokenYet = errors.New("the file is missing or empty")

// checkTokenFile returns an error if the file with the join token cannot be read yet. It does not open a pipe, whose content can be
// read only once. path may be "".
func checkTokenFile(path string) error {
	if path == "" {
		return nil
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && info.Mode().IsRegular() && info.Size() == 0:
		return errNoTokenYet
	case err != nil || !info.Mode().IsRegular():
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return f.Close()
}

// enrollPoll is how often a new agent checks whether its wait is over.
const enrollPoll = 250 * time.Millisecond

// awaitEnrollment returns when a new agent can join or create a cluster, or has become a member. It leaves data_dir unlocked meanwhile,
// because CreateCluster needs the lock.
func awaitEnrollment(ctx context.Context, cfg *EnrollSettings, o EnrollOptions) error {
	for previous := ""; ; {
		waitsFor, err := CheckEnroll(cfg, o.InitCommand)
		if cfg.Self.IsMember() {
			waitsFor, err = "", nil
		}
		if err != nil {
			return err
		}
		if previous == "" && waitsFor != "" { // a data_dir that cannot be used must not show only after the wait
			dir, err := datadir.Open(cfg.stateDir())
			if err != nil {
				return err
			}
			dir.Close()
		}
		if waitsFor != previous && o.Waits != nil {
			o.Waits(waitsFor)
		}
		if previous = waitsFor; waitsFor == "" {
			return nil
		}
		if !sleep.For(ctx, enrollPoll) {
			return context.Cause(ctx)
		}
	}
}

// checkJoinPorts returns an error if retry_join has the RPC or HTTP port. The agent would get its certificate, because that call uses
// only the host. But it could not join the gossip afterwards.
func checkJoinPorts(cfg *EnrollSettings) error {
	for _, addr := range cfg.RetryJoin.Fixed {
		if _, port, _ := net.SplitHostPort(addr); port == strconv.Itoa(cfg.RPCPort) || port == strconv.Itoa(cfg.HTTPPort) {
			return fmt.Errorf("retry_join %s uses a port that is not the gossip port. "+
				"Remove the port, or use the server's ports.serf_lan (8301)", addr)
		}
	}
	return nil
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
				"or use a token from the other cluster", s.key, s.own, s.key, s.cluster)
		}
	}
	if err := checkJoinPorts(cfg); err != nil {
		return err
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
	hasOtherKey := cfg.GossipKey != nil && len(m.GossipKeys) > 0 && subtle.ConstantTimeCompare(m.GossipKeys[0], cfg.GossipKey) != 1
	if hasOtherKey && cfg.KeepsKeyring {
		if err := overruleEncrypt(self, m.GossipKeys[0]); err != nil {
			return err
		}
	}
	role := "client"
	if self.Server {
		role = "server"
	}
	o.Say(fmt.Sprintf("Joined datacenter %s as %s %s. The token is no longer needed", m.Datacenter, role, self.Node))
	o.Say("Cluster encryption: " + describeEncryption(m))
	tellAccessControl(cfg, m, o.Say)
	// An agent that joins again gets no warning: its gossip key may come from its last membership, and not from the operator.
	if hasOtherKey && !cfg.Enrolled {
		o.Say("Warning: the configuration sets encrypt to a different gossip key than the cluster's. Remove encrypt from the configuration")
	}
	tellClock(m, o.Say)
	return nil
}

// tokenFlags returns what "lictor join-token create" needs to make a token for this agent.
func tokenFlags(self enroll.Agent) string {
	if self.Server {
		return " -server"
	}
	return ""
}

// adviceAfterRefusal returns advice for the operator after the servers have refused the join token.
func adviceAfterRefusal(err error, self enroll.Agent) string {
	newTokenAdvice := "a new token on a server in the cluster: lictor join-token create" + tokenFlags(self)
	switch {
	case errors.Is(err, wire.ErrTokenRole) && self.Server:
		return "The token is for a client agent, and this agent is a server. Start it without -server, or create " + newTokenAdvice
	case errors.Is(err, wire.ErrTokenRole):
		return "The token is for a server, and this agent is a client. Start it with -server, or create " + newTokenAdvice
	case errors.Is(err, wire.ErrTokenNode):
		return fmt.Sprintf("This agent is named %s. Start it with the name that the token is for (-node), or create %s", self.Node, newTokenAdvice)
	}
	return "Create " + newTokenAdvice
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

// retryJoinServers returns the servers in auto_config.server_addresses and retry_join, with the configured retries.
func retryJoinServers(cfg *Settings, say func(string)) enroll.Servers {
	findForRPC, findForGossip := cfg.AutoConfigServers.finder(), cfg.RetryJoin.finder()
	return enroll.Servers{
		Find: func(ctx context.Context) (list []enroll.Server, _ error) {
			rpcAddrs, rpcErr := findForRPC(ctx)
			for _, addr := range rpcAddrs {
				list = append(list, enroll.ServerAtRPC(addr, cfg.RPCPort))
			}
			numForRPC := len(list)
			gossipAddrs, gossipErr := findForGossip(ctx)
			for _, addr := range gossipAddrs {
				server := enroll.ServerAt(addr, cfg.RPCPort)
				if !slices.ContainsFunc(list[:numForRPC], func(s enroll.Server) bool { return s.Addr == server.Addr }) {
					list = append(list, server)
				}
			}
			return list, errors.Join(rpcErr, gossipErr)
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
		return fmt.Errorf("remove the gossip state of an earlier membership: %w", err)
	}
	return nil
}

// overruleEncrypt writes the cluster's gossip key into the agent's keyrings, which take precedence over the key in the configuration.
// That key may be from before a rotation, and a thief may have it.
func overruleEncrypt(self enroll.Agent, clusterKey []byte) error {
	keyrings := []string{"local.keyring"}
	if self.Server {
		keyrings = append(keyrings, "remote.keyring")
	}
	for _, name := range keyrings {
		if err := gossip.ReplaceKeys(filepath.Join(self.DataDir, "serf", name), clusterKey); err != nil {
			return fmt.Errorf("store the cluster's gossip key: %w", err)
		}
	}
	return nil
}
