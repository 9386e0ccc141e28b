package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/membership/datadir"
	"lictor/agent/membership/enroll"
	"lictor/agent/server/security/authority"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// EnrollOptions are the options of Enroll that are not in the configuration.
type EnrollOptions struct {
	Token func() (string, error) // reads the join token or the token of auto_config; called only if the agent needs it
	Say   func(string)           // gets a line of text for each step
}

// Enroll founds or joins a cluster, if cfg asks for that and the agent is not a member yet. It
// also renews the certificate of a member if it has expired. If Enroll returns true, the
// caller must load the configuration again, because the agent has new settings.
func Enroll(ctx context.Context, cfg *config.Config, o EnrollOptions) (changed bool, err error) {
	if !cfg.Member.Wanted() && cfg.Member.File == "" {
		return false, nil
	}
	dir, err := datadir.Open(cfg.Node)
	if err != nil {
		return false, err
	}
	defer dir.Close()
	who := enrolled(cfg)
	switch {
	case cfg.Member.File != "":
		if cfg.Member.HasToken() {
			if changed, err := rejoin(ctx, cfg, who, o); changed || err != nil {
				return changed, err
			}
		}
		return checkMember(ctx, cfg, who, o)
	case cfg.Member.HasToken():
		return true, joinCluster(ctx, cfg, who, o)
	case cfg.Member.Introduce:
		return true, introduce(ctx, cfg, who, o)
	}
	return true, found(cfg, who, o.Say)
}

// KeySince returns since when the cluster has had the gossip key that this agent got when it joined, or the zero time.
func KeySince(cfg *config.Config) time.Time { return enrolled(cfg).KeySince() }

func enrolled(cfg *config.Config) enroll.Agent {
	return enroll.Agent{
		DataDir: cfg.Node.DataDir, Node: cfg.Node.Name, ChosenNode: cfg.Member.Node, Server: cfg.Node.Server,
		Datacenter: cfg.Node.Datacenter, Domain: cfg.Node.Domain, KeyExchanges: cfg.TLSUtil().InternalRPC.KeyExchanges(),
	}
}

// found founds a new cluster, unless the settings are those of a server that has one already
// or wants to join others: two clusters in place of one would be hard to unite.
func found(cfg *config.Config, who enroll.Agent, say func(string)) error {
	const prefix = "cannot found a new cluster (authority): "
	switch entries, _ := os.ReadDir(filepath.Join(who.DataDir, "raft")); {
	case len(entries) > 0:
		return fmt.Errorf(prefix+"data_dir %s has the data of a server that belongs to a cluster already. Remove authority.enabled, or give this server a new data_dir", who.DataDir)
	case cfg.TLS.InternalRPC.CertFile != "":
		return errors.New(prefix + "cert_file is set, but the cluster makes its certificates itself. Remove the TLS files from the configuration")
	case cfg.Server.BootstrapExpect > 1:
		return fmt.Errorf(prefix+"bootstrap_expect is %d, but the first server starts alone. Remove the setting, and add the other servers with join tokens", cfg.Server.BootstrapExpect)
	case len(cfg.Join.RetryLAN)+len(cfg.Join.CloudLAN) > 0 && !cfg.Server.Bootstrap:
		return errors.New(prefix + "retry_join names other agents. To join their cluster, give this server a token from one of its servers (lictor join-token create -server). To found a new cluster, set bootstrap_expect to 1")
	}
	key := cfg.Gossip.Encrypt.Bytes()
	if key == nil {
		key = gossip.NewKey()
	}
	if err := who.Found(enroll.Founding{ClusterID: cfg.Server.Authority.ClusterID, GossipKey: key, Lifetime: cfg.Server.Authority.CertificateTTL}); err != nil {
		return fmt.Errorf("found the cluster: %w", err)
	}
	say(fmt.Sprintf("Founded a new cluster in datacenter %s. It has its own CA, and encrypts gossip and RPC", who.Datacenter))
	say("To add an agent, make a join token for it: lictor join-token create (for a server: -server)")
	return nil
}

// joinCluster joins the cluster that the join token names.
func joinCluster(ctx context.Context, cfg *config.Config, who enroll.Agent, o EnrollOptions) error {
	text, err := o.Token()
	if err != nil {
		return fmt.Errorf("read the join token: %w", err)
	}
	token, err := authority.ParseJoinToken(text)
	if err != nil {
		return err
	}
	for _, s := range []struct{ key, own, cluster string }{
		{"datacenter", cfg.Member.Datacenter, token.Datacenter}, {"domain", cfg.Member.Domain, token.Domain},
	} {
		if s.own != "" && !strings.EqualFold(s.own, s.cluster) {
			return fmt.Errorf("the configuration sets %s to %q, but the join token is for a cluster whose %s is %q. Remove the setting, or use a token of the other cluster", s.key, s.own, s.key, s.cluster)
		}
	}
	for _, addr := range cfg.Join.RetryLAN {
		// Joining would work, because it needs only the host, but gossip would not.
		if _, port, _ := net.SplitHostPort(addr); port == strconv.Itoa(cfg.Ports.Server) || port == strconv.Itoa(cfg.Ports.HTTP) {
			return fmt.Errorf("retry_join %s has a port that is not for gossip. Remove the port, or use the server's ports.serf_lan (8301)", addr)
		}
	}
	m, err := who.Join(ctx, servers(cfg, o.Say), token)
	if refused := (*enroll.RefusedError)(nil); errors.As(err, &refused) {
		return fmt.Errorf("%w\n%s", err, afterRefusal(err, who))
	}
	if err != nil {
		return fmt.Errorf("join the cluster: %w", err)
	}
	if err := forgetGossip(cfg.Node); err != nil {
		return err
	}
	role := "client"
	if who.Server {
		role = "server"
	}
	o.Say(fmt.Sprintf("Joined datacenter %s as %s %s. The token is not needed any more", m.Datacenter, role, who.Node))
	o.Say("Encryption of the cluster: " + step(m))
	own := cfg.Gossip.Encrypt
	known := slices.ContainsFunc(m.GossipKeys, func(key []byte) bool { return own.Equal(config.NewSecret(key)) })
	if !own.Empty() && !known && cfg.Member.File == "" { // otherwise it may be that of the last membership
		o.Say("Warning: the configuration sets encrypt to another gossip key than that of the cluster, and takes precedence. Remove encrypt from the configuration")
	}
	tellClock(m, o.Say)
	return nil
}

// afterRefusal says what to do if the servers have refused the join token of who.
func afterRefusal(err error, who enroll.Agent) string {
	token := "a new token on a server of the cluster: lictor join-token create"
	if who.Server {
		token += " -server"
	}
	switch {
	case errors.Is(err, wire.ErrTokenRole) && who.Server:
		return "The token is for a client agent, and this agent is a server. Start it without -server, or make " + token
	case errors.Is(err, wire.ErrTokenRole):
		return "The token is for a server, and this agent is a client. Start it with -server, or make " + token
	case errors.Is(err, wire.ErrTokenNode):
		return fmt.Sprintf("This node has the name %s. Start it with the name that the token is for (-node), or make %s", who.Node, token)
	}
	return "Make " + token
}

func tellClock(m *wire.Membership, say func(string)) {
	if wrong := enroll.WrongClock(m.Time, time.Now()); wrong != "" {
		say("Warning: " + wrong)
	}
}

// step says how far the cluster encrypts.
func step(m *wire.Membership) string {
	s := m.Settings
	rpc := tlsutil.Settings{HasCert: true, VerifyIncoming: s.VerifyIncoming, VerifyOutgoing: s.VerifyOutgoing}.Posture()
	lan := tlsutil.Settings{HasCert: len(m.GossipKeys) > 0, VerifyIncoming: s.GossipVerifyIncoming, VerifyOutgoing: s.GossipVerifyOutgoing}.Posture()
	if len(m.GossipKeys) == 0 {
		lan = tlsutil.Plain
	}
	return fmt.Sprintf("gossip %s, RPC %s", lan, rpc)
}

// servers says how to reach the servers in retry_join.
func servers(cfg *config.Config, say func(string)) enroll.Servers {
	find := clouds.Find(cfg.Join.CloudLAN, hclog.NewNullLogger())
	return enroll.Servers{
		Find: func(ctx context.Context) (list []enroll.Server, err error) {
			found, err := find(ctx)
			for _, addr := range slices.Concat(cfg.Join.RetryLAN, found) {
				list = append(list, enroll.ServerAt(addr, cfg.Ports.Server))
			}
			return list, err
		},
		From:     cfg.Network.Source(),
		Interval: cfg.Join.RetryIntervalLAN, Max: cfg.Join.RetryMaxLAN, Say: say,
	}
}

// askOnce is like servers, for one round.
func askOnce(cfg *config.Config, say func(string)) enroll.Servers {
	s := servers(cfg, say)
	s.Max = 1
	return s
}

func sayNothing(string) {}

// quickTimeout limits how long a question to the servers delays the start.
const quickTimeout = 3 * time.Second

// renewQuickly renews the certificate of an agent that does not run yet, if a server answers at once. No server has to: all may be starting.
func renewQuickly(ctx context.Context, cfg *config.Config, who enroll.Agent) (*wire.Membership, error) {
	ctx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	return who.Renew(ctx, askOnce(cfg, sayNothing), nil)
}

// catchUp asks for the step that the cluster has reached with lictor secure, if this agent may have
// missed one while it was off. Otherwise it would send plaintext to others that refuse it by now. It
// returns whether the agent has a new certificate.
func catchUp(ctx context.Context, cfg *config.Config, who enroll.Agent, o EnrollOptions) (renewed bool, err error) {
	if cfg.Member.Step == "" || cfg.Member.Step == wire.SecureStrict.String() {
		return false, nil
	}
	m, err := renewQuickly(ctx, cfg, who)
	if err != nil {
		o.Say(fmt.Sprintf("The cluster has taken the step %q of its encryption. Whether it is further by now is not known yet: %s", cfg.Member.Step, err))
		return false, nil
	}
	if m.Step.String() != cfg.Member.Step {
		o.Say(fmt.Sprintf("The cluster has taken the step %q of its encryption while this agent was off. The agent follows", m.Step))
	}
	return true, nil
}

// checkMember makes sure that a member can start with its certificate. It returns whether it
// has renewed the certificate.
func checkMember(ctx context.Context, cfg *config.Config, who enroll.Agent, o EnrollOptions) (renewed bool, err error) {
	if cfg.TLS.InternalRPC.CertFile != who.CertFile() {
		return false, nil // the configuration names another certificate
	}
	cert, err := who.Certificate()
	if err != nil {
		return false, err
	}
	isServer := strings.HasPrefix(cert.Role, tlsutil.RoleServer.String()+" ")
	switch {
	case who.Server && !isServer:
		return false, errors.New("this agent has joined its cluster as a client, and cannot run as a server with that certificate. Make a token for a server (lictor join-token create -server), and start the agent with it")
	case !who.Server && isServer:
		return false, errors.New("this agent has joined its cluster as a server: start it with -server. To make it a client, start it with a token for a client (lictor join-token create)")
	case time.Now().Before(cert.NotAfter):
		return catchUp(ctx, cfg, who, o)
	}
	o.Say(fmt.Sprintf("The certificate of this agent expired at %s. Renewing it", cert.NotAfter.UTC().Format(time.RFC3339)))
	if issued, err := who.IssueSelf(cfg.Server.Authority.CertificateTTL); issued || err != nil {
		return issued, err
	}
	m, err := who.Renew(ctx, servers(cfg, o.Say), nil)
	if errors.Is(err, wire.ErrTooLate) && cfg.AutoConfig.HasToken() {
		o.Say("The certificate expired too long ago. Asking with the token of auto_config")
		return true, introduce(ctx, cfg, who, o)
	}
	if err != nil {
		return false, fmt.Errorf("renew the certificate: %w", err)
	}
	tellClock(m, o.Say)
	return true, nil
}
