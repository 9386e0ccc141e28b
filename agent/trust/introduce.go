package trust

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"lictor/agent/trust/enroll"
	"lictor/tlsutil"
)

// joinWithAutoConfig makes this agent a member with the token of auto_config.
func joinWithAutoConfig(ctx context.Context, cfg *EnrollSettings, self enroll.Agent, o EnrollOptions) error {
	token, err := o.Token()
	if err != nil {
		return fmt.Errorf("read the intro token (auto_config): %w", err)
	}
	// The agent verifies the server as for any other call, and presents no certificate.
	tc := cfg.TLS
	tc.HTTPS = tlsutil.Stanza{}
	rpc := &tc.InternalRPC
	rpc.CertFile, rpc.KeyFile, rpc.VerifyIncoming = "", "", false
	trust, err := tlsutil.New(tc, nil)
	if err != nil {
		return err
	}
	conf, err := trust.OutgoingRPC(cfg.Self.Datacenter)
	if err != nil {
		return err
	}
	m, err := self.Introduce(ctx, configServers(cfg.Settings, o.Say), enroll.Introduction{
		Token: strings.TrimSpace(token), TLS: conf, DNSNames: cfg.AutoConfigNames.DNS, IPs: cfg.AutoConfigNames.IPs,
	})
	if _, refused := errors.AsType[*enroll.RefusedError](err); refused {
		return fmt.Errorf("%w\nGet a new token from your token issuer, "+
			"and set auto_config.intro_token_file or auto_config.intro_token to it", err)
	}
	if err != nil {
		return fmt.Errorf("get the configuration from the servers (auto_config): %w", err)
	}
	o.Say(fmt.Sprintf("Got the configuration of datacenter %s from the servers (auto_config), for client %s", m.Datacenter, self.Node))
	if missing := missingNames([]byte(m.Certificate), cfg.AutoConfigNames.DNS, cfg.AutoConfigNames.IPs); missing != "" {
		o.Say("The certificate lacks " + missing + ": " + whyMissing)
	}
	o.Say("Cluster encryption: " + describeEncryption(m))
	tellAccessControl(cfg, m, o.Say)
	tellClock(m, o.Say)
	return nil
}

// configServers returns the servers to ask for auto_config: auto_config.server_addresses, or retry_join if that is empty.
func configServers(cfg Settings, say func(string)) enroll.Servers {
	if !cfg.AutoConfigServers.isEmpty() {
		cfg.RetryJoin = Addresses{}
	}
	return retryJoinServers(&cfg, say)
}
