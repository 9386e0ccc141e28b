package config

import (
	"cmp"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/issuer"
	"lictor/agent/config/discover"
	"lictor/tlsutil"
)

// AutoConfig has the settings of auto_config: a client agent sends a token to the servers, and
// gets its first configuration. Then it is a member (see Member): it has a certificate from the
// cluster's CA, and no longer needs the token.
type AutoConfig struct {
	Enabled      bool     `key:"auto_config.enabled"`
	Token        Secret   `key:"auto_config.intro_token"` // empty if it is in TokenFile
	TokenFile    string   `key:"auto_config.intro_token_file"`
	Servers      []string // addresses of servers, perhaps with a port for RPC
	CloudServers []*discover.Query
	// DNSNames and IPs are additional names for the certificate.
	DNSNames []string
	IPs      []net.IP
	// Authorization says which tokens this server accepts. It is nil if it accepts none.
	Authorization *introtoken.Config
}

// HasToken reports whether this agent can ask for its configuration.
func (a AutoConfig) HasToken() bool {
	tokenIsSet := !a.Token.Empty() || a.TokenFile != ""
	return a.Enabled && tokenIsSet
}

// LANSeeds returns the addresses and the cloud queries through which the agent joins its datacenter: those of retry_join, and the
// hosts of auto_config.server_addresses.
func (c *Config) LANSeeds() (addrs []string, clouds []*discover.Query) {
	addrs = slices.Clone(c.Join.RetryLAN)
	for _, addr := range c.AutoConfig.Servers {
		if host, _, err := net.SplitHostPort(addr); err == nil { // the port is for RPC
			addr = host
		}
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs, slices.Concat(c.Join.CloudLAN, c.AutoConfig.CloudServers)
}

// autoConfig completes c.AutoConfig, and checks that the other settings fit it. If auto_config is enabled, it also changes the
// TLS settings of internal RPC: the agent always verifies the servers, and an agent that is already a member verifies them
// with the cluster's CA.
func (b *builder) autoConfig(c *Config) {
	const enabled = "auto_config.enabled"
	a := &c.AutoConfig
	a.DNSNames, a.IPs = b.nameList("auto_config.dns_sans"), b.ipList("auto_config.ip_sans")
	a.Authorization = b.authorization(c)
	if !b.sources.introToken.Empty() { // the token from the environment takes precedence
		a.Token = b.sources.introToken
	}
	if !a.Enabled {
		return
	}
	a.Servers, a.CloudServers = b.joinAddrs("auto_config.server_addresses")
	rpc := &c.TLS.InternalRPC
	rpc.VerifyOutgoing = true // as in Consul, auto_config implies verify_outgoing
	isMember := c.Member.File != ""
	switch {
	case c.Node.Server:
		b.errorf("%s is for client agents only", b.keyAt(enabled))
	case c.Member.HasToken():
		b.errorf("%s cannot be used together with a join token: remove one of them", b.keyAt(enabled))
	case cmp.Or(rpc.CAFile, rpc.CAPath) == "":
		b.needsf(caFileKey, "%s needs \"ca_file\", the servers' CA: without it, this agent would send its token to anyone who responds",
			b.keyAt(enabled))
	case isMember:
		// This case is valid. A member needs neither the token nor the addresses that the next two cases ask for.
		// The configured CA is only for the first contact: a member uses the CA in its membership directory, which
		// follows the cluster's CA rotations.
		rpc.CAFile, rpc.CAPath = filepath.Join(filepath.Dir(c.Member.File), "roots.pem"), ""
	case !a.HasToken():
		b.machineErrorf("%s needs a token: set \"auto_config.intro_token_file\", "+
			"\"auto_config.intro_token\" or the CONSUL_INTRO_TOKEN environment variable",
			b.keyAt(enabled))
	case len(a.Servers)+len(a.CloudServers)+len(c.Join.RetryLAN)+len(c.Join.CloudLAN) == 0:
		b.machineErrorf("%s needs \"auto_config.server_addresses\", the addresses of the servers", b.keyAt(enabled))
	}
}

// authorization returns the settings with which this server verifies the tokens of auto_config, or nil if it accepts no such
// tokens. It warns about settings that would let more agents join than the operator may expect.
func (b *builder) authorization(c *Config) *introtoken.Config {
	const enabled, static = "auto_config.authorization.enabled", "auto_config.authorization.static"
	if !b.boolean(enabled, false) {
		return nil
	}
	text := func(key string) string { return b.str(static + "." + key) }
	list := func(key string) []string { return b.list(static + "." + key) }
	a := &introtoken.Config{
		Config: issuer.Config{
			PublicKeys: list("jwt_validation_pub_keys"), JWKSURL: text("jwks_url"), JWKSCACert: text("jwks_ca_cert"),
			DiscoveryURL: text("oidc_discovery_url"), DiscoveryCACert: text("oidc_discovery_ca_cert"),
			Issuer: text("bound_issuer"), Audiences: list("bound_audiences"), Algorithms: list("jwt_supported_algs"),
			ExpirationLeeway: b.leeway(static + ".expiration_leeway"), NotBeforeLeeway: b.leeway(static + ".not_before_leeway"),
			ClockSkewLeeway: b.leeway(static + ".clock_skew_leeway"),
		},
		Claims: b.dict(static + ".claim_mappings"), ListClaims: b.dict(static + ".list_claim_mappings"),
		Assertions: list("claim_assertions"),
	}
	if !c.Node.Server {
		b.needsf("server", "%s is for servers only", b.keyAt(enabled))
		return nil
	}
	if hasKeys := len(a.PublicKeys) > 0 || a.JWKSURL != "" || a.DiscoveryURL != ""; !hasKeys && b.env.isPart {
		b.missing = append(b.missing, b.keyAt(enabled)+` needs "jwt_validation_pub_keys", "jwks_url" or "oidc_discovery_url"`)
	} else if _, err := introtoken.New(*a); err != nil {
		for line := range strings.Lines(err.Error()) {
			b.errorf("%s: %s", b.keyAt(static), strings.TrimSpace(line))
		}
	}
	if !b.boolean(static+".allow_reuse", true) {
		b.errorf("%s is false, but agents can use a token until it expires; "+
			"remove the key, and configure the issuer to create tokens that expire within minutes",
			b.keyAt(static+".allow_reuse"))
	}
	keysURL := cmp.Or(a.JWKSURL, a.DiscoveryURL)
	if strings.HasPrefix(keysURL, "http://") {
		b.warnf("%s: the keys are fetched from %.200s without TLS: anyone who controls the network path can let any agent join",
			b.keyAt(static), keysURL)
	}
	switch {
	case keysURL != "" && len(a.Audiences)+len(a.Assertions) == 0:
		b.warnf("%s: any token from this issuer lets an agent join, even one meant for another program; set \"bound_audiences\"",
			b.keyAt(static))
	case !a.BindsNode():
		b.warnf("%s: a token is valid for any node name, because no entry of \"claim_assertions\" compares a claim with ${node}",
			b.keyAt(static))
	}
	if !c.Node.DevKeys && c.TLS.InternalRPC.CertFile == "" && !c.Member.Wanted() {
		b.warnf("%s has no effect, because this server has no certificate: set \"cert_file\" and \"key_file\"", b.keyAt(enabled))
	}
	return a
}

// leeway returns a duration that may be negative, which turns the leeway off.
func (b *builder) leeway(key string) time.Duration {
	if !b.isSet(key) {
		return 0
	}
	if b.str(key) == "-1" {
		return -1
	}
	d, err := time.ParseDuration(b.str(key))
	if err != nil {
		b.errorf("%s must be %s, or \"-1ns\" for none", b.keyAt(key), kinds[kindDuration].wants)
	}
	return d
}

// ipList returns the IP addresses at key, and warns about entries that are not IP addresses.
func (b *builder) ipList(key string) (ips []net.IP) {
	for i, text := range b.list(key) {
		if ip := net.ParseIP(text); ip != nil {
			ips = append(ips, ip)
		} else {
			b.warnf("%s is not an IP address, and is ignored", b.tree.get(key).itemAt(key, i))
		}
	}
	return ips
}

// nameList returns the DNS names at key, without a final dot. It warns about entries that no certificate can have.
func (b *builder) nameList(key string) (names []string) {
	for i, text := range b.list(key) {
		name := strings.TrimSuffix(text, ".")
		if tlsutil.IsDNSName(strings.TrimPrefix(name, "*.")) {
			names = append(names, name)
		} else {
			b.warnf("%s is not a DNS name, and is ignored", b.tree.get(key).itemAt(key, i))
		}
	}
	return names
}
