package config

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"lictor/agent/config/decode"
)

// builder builds a Config from the merged sources. The type of each value has already been
// checked; builder checks ranges, and settings that depend on each other.
type builder struct {
	*problems
	tree     *treeNode
	defaults *treeNode // what tree has without the user's settings
	env      env
	dev      bool

	running  bool              // the Config is for an agent that is already running
	joining  Member            // what load knows: File, Step and Token
	sources  sources           // for Config.Follow
	resolved map[string]string // addresses after templates and defaults, by key

	missing         []string // for Config.Missing
	foreignTemplate bool     // a template finds no single address on this machine
}

func (b *builder) isSet(key string) bool { return b.tree.get(key) != nil }

// configured reports whether a file or a flag sets key. A default does not count.
func (b *builder) configured(key string) bool {
	n := b.tree.get(key)
	return n != nil && n.place.file != builtInName
}

// keyAt returns the start of an error message: the place where key is set, and its name.
func (b *builder) keyAt(key string) string {
	if n := b.tree.get(key); n != nil && n.place.file != builtInName {
		if n.oldKey != "" {
			key = n.oldKey
		}
		return n.place.String() + ": key \"" + key + "\""
	}
	return "key \"" + key + "\""
}

// read decodes the value of key, which may be a whole stanza, into the variable that to points at. It
// leaves that as it is if the key is not set.
func (b *builder) read(key string, to any) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	if err := decode.KnownInto(n.raw(nil), to); err != nil { // problems.check has found all wrong types
		b.errorf("%s: %w", b.keyAt(key), err)
	}
}

func (b *builder) str(key string) (s string) {
	b.read(key, &s)
	return s
}

// boolean returns the value of key, or unset if the key is not set.
func (b *builder) boolean(key string, unset bool) bool {
	b.read(key, &unset)
	return unset
}

func (b *builder) num(key string) (n int) {
	b.read(key, &n)
	return n
}

// between returns the number at key. If that is not from least to most, it adds a fault and
// returns the default.
func (b *builder) between(key string, least, most int) int {
	switch n := b.num(key); {
	case n >= least && n <= most:
	case least == most:
		b.fault(key, "must be %d", least)
	default:
		b.fault(key, "must be %d to %d", least, most)
	}
	return b.num(key)
}

// atLeast is like between, without an upper limit.
func (b *builder) atLeast(key string, least int) int {
	if b.num(key) < least {
		b.fault(key, "must be %d or more", least)
	}
	return b.num(key)
}

// positiveNum returns the number at key, or the default if that is not more than zero. So 0 and -1
// mean the default, as in Consul.
func (b *builder) positiveNum(key string) int {
	if n := b.num(key); n > 0 {
		return n
	}
	return int(b.defaults.get(key).integer)
}

func (b *builder) duration(key string) (d time.Duration) {
	b.read(key, &d)
	return d
}

// positive returns the duration at key. If that is zero, it adds a fault and returns the default.
func (b *builder) positive(key string) time.Duration {
	if b.duration(key) <= 0 {
		b.fault(key, "must be more than zero")
	}
	return b.duration(key)
}

// rate is like positive, for a number.
func (b *builder) rate(key string) (n float64) {
	if b.read(key, &n); n <= 0 {
		b.fault(key, "must be more than zero")
		b.read(key, &n)
	}
	return n
}

func (b *builder) list(key string) (list []string) {
	b.read(key, &list)
	return list
}

func (b *builder) dict(key string) map[string]string {
	pairs := map[string]string{}
	b.read(key, &pairs)
	return pairs
}

// prefixes returns the networks at key, which are the only ones that may do something. An empty
// list would allow it to all, so it is an error if no item is valid.
func (b *builder) prefixes(key string) []netip.Prefix {
	var out []netip.Prefix
	given := len(b.list(key))
	b.each(key, func(item *treeNode) error {
		pre, err := netip.ParsePrefix(strings.TrimSpace(item.str))
		if err != nil {
			return errors.New("not a CIDR such as 10.0.0.0/8")
		}
		out = append(out, pre.Masked())
		return nil
	})
	if given > 0 && len(out) == 0 {
		b.errorf("%s has no valid CIDR, and without one the agent would accept everybody", b.keyAt(key))
	}
	return out
}

func (b *builder) build() *Config {
	b.resolved = map[string]string{}
	c := &Config{}
	c.Node = b.node()
	c.Server = b.server(c.Node)
	c.ACL = b.acl(c.Node)
	c.Ports = b.ports()
	c.Network = b.network()
	c.TLS = b.tls()
	c.HTTP = b.http()
	c.Listeners = b.listeners(c)
	c.DNS = b.dns()
	b.warnOpenResolver(c)
	c.Join = b.join(c.Node)
	c.Member = b.member(c)
	c.Gossip = b.gossip()
	c.Limits = b.limits()
	c.Log = b.log()
	c.Audit = b.audit()
	c.Telemetry = b.telemetry()
	c.RunTime.AutoReload = b.boolean("auto_reload_config", false)
	c.RunTime.AllowLowerSecurity = b.boolean("reload_allow_lower_security", false)
	c.Health = b.health()
	c.Services, c.Checks, c.Watches = b.services(c.Health, schema().lookup("services")), b.checks(c.Health), b.watches()
	b.warnOfSharedIDs(c.Services, c.Checks)
	b.checkCombinations(c)
	return c
}

var (
	dnsLabel = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?$`)
	uuidForm = regexp.MustCompile(`^[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}$`)
	metaKey  = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
)

// isDNSLabel reports whether resolvers accept a name. Our DNS interface accepts more. The
// underscore is allowed because many names have one and resolvers accept it.
func isDNSLabel(name string) bool { return len(name) <= 63 && dnsLabel.MatchString(name) }

func (b *builder) node() Node {
	n := Node{
		Name:              strings.TrimSpace(b.str("node_name")),
		ID:                strings.ToLower(strings.TrimSpace(b.str("node_id"))),
		DisableHostNodeID: b.boolean("disable_host_node_id", true),
		Meta:              b.dict("node_meta"),
		Datacenter:        strings.ToLower(b.str("datacenter")),
		PrimaryDatacenter: strings.ToLower(b.str("primary_datacenter")),
		Domain:            strings.TrimSuffix(b.str("domain"), "."),
		AltDomain:         strings.TrimSuffix(b.str("alt_domain"), "."),
		DataDir:           b.str("data_dir"),
		Server:            b.boolean("server", false),
		PidFile:           b.str("pid_file"),
		Dev:               b.dev,
	}
	if n.Name == "" {
		host, err := b.env.hostname()
		if err != nil {
			b.errorf("key \"node_name\" is not set and the host name cannot be read: %w", err)
		}
		n.Name = strings.TrimSpace(host)
		if other := b.sources.devPorts / devPortStep; other > 0 { // names must differ if the agents join
			n.Name = fmt.Sprintf("%s-%d", n.Name, other+1)
		}
	}
	b.resolved["node_name"] = n.Name
	b.checkNode(&n)
	return n
}

func (b *builder) server(n Node) ServerOptions {
	s := ServerOptions{
		Bootstrap:       b.boolean("bootstrap", false),
		BootstrapExpect: b.num("bootstrap_expect"),
		Protocol:        b.num("protocol"),
		RaftProtocol:    b.num("raft_protocol"),
		Raft:            b.raft(),
		Autopilot:       b.autopilot(),
		Authority:       b.authority(),
		Backup:          b.backup(),
		SessionTTLMin:   b.duration("session_ttl_min"),
		Streaming:       b.boolean("rpc.enable_streaming", true),
	}
	if s.SessionTTLMin == 0 {
		s.SessionTTLMin = sessionTTLMin
	}
	b.checkServer(n, &s)
	return s
}

func (b *builder) join(n Node) Join {
	j := Join{
		RetryIntervalLAN:          b.positive("retry_interval"),
		RetryIntervalWAN:          b.positive("retry_interval_wan"),
		RetryMaxLAN:               max(b.num("retry_max"), 0),
		RetryMaxWAN:               max(b.num("retry_max_wan"), 0),
		RejoinAfterLeave:          b.boolean("rejoin_after_leave", false),
		LeaveOnTerminate:          b.boolean("leave_on_terminate", !n.Server),
		SkipLeaveOnInterrupt:      b.boolean("skip_leave_on_interrupt", n.Server),
		ReconnectTimeoutLAN:       b.duration("reconnect_timeout"),
		ReconnectTimeoutWAN:       b.duration("reconnect_timeout_wan"),
		AdvertiseReconnectTimeout: b.duration("advertise_reconnect_timeout"),
		LeaveDrainTime:            b.duration("performance.leave_drain_time"),
		ServerRejoinAgeMax:        b.duration("server_rejoin_age_max"),
	}
	j.RetryLAN, j.CloudLAN = b.joinAddrs("retry_join")
	j.RetryWAN, j.CloudWAN = b.joinAddrs("retry_join_wan")
	if len(j.RetryWAN)+len(j.CloudWAN) > 0 && !n.Server {
		b.warnf("%s has no effect on a client agent", b.keyAt("retry_join_wan"))
	}
	if j.AdvertiseReconnectTimeout > 0 && n.Server {
		b.fault("advertise_reconnect_timeout", "is for client agents only")
		j.AdvertiseReconnectTimeout = 0
	}
	if j.ServerRejoinAgeMax < 6*time.Hour {
		b.fault("server_rejoin_age_max", "must be 6h or more")
		j.ServerRejoinAgeMax = b.duration("server_rejoin_age_max")
	}
	return j
}

func (b *builder) gossip() Gossip {
	g := Gossip{
		Encrypt:            b.gossipKey(),
		VerifyIncoming:     b.boolean("encrypt_verify_incoming", true),
		VerifyOutgoing:     b.boolean("encrypt_verify_outgoing", true),
		DisableKeyringFile: b.boolean("disable_keyring_file", false),
		AllowPlaintext:     b.boolean("encrypt_allow_plaintext", false),
		RotateInterval:     b.duration(rotateInterval),
		LAN:                b.timers("gossip_lan."),
		WAN:                b.timers("gossip_wan."),
	}
	if g.RotateInterval != 0 && g.RotateInterval < minRotateInterval {
		b.errorf("%s must be 1h or more, or 0 to turn it off", b.keyAt(rotateInterval))
	}
	if g.RotateInterval != 0 && g.DisableKeyringFile {
		b.warnf("%s has no effect, because \"disable_keyring_file\" is true: without the file, no server knows how old the key is", b.keyAt(rotateInterval))
	}
	if g.AllowPlaintext && !g.Encrypt.Empty() {
		b.warnf("%s has no effect, because \"encrypt\" is set", b.keyAt("encrypt_allow_plaintext"))
	}
	if !g.Encrypt.Empty() && g.VerifyIncoming && !g.VerifyOutgoing {
		b.warnf("%s is false, but \"encrypt_verify_incoming\" is true: this agent sends plaintext and refuses plaintext, so it cannot gossip with agents that still send plaintext; "+
			"set \"encrypt_verify_incoming\" to false until all agents have \"encrypt_verify_outgoing\" set to true", b.keyAt("encrypt_verify_outgoing"))
	}
	return g
}

const (
	rotateInterval = "encrypt_rotate_interval"
	// minRotateInterval leaves agents that were off for a while time to get the new key.
	minRotateInterval = time.Hour
)

// gossipKey returns the decoded key of "encrypt".
func (b *builder) gossipKey() Secret {
	text := b.str("encrypt")
	if text == "" {
		return Secret{}
	}
	raw, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		b.errorf("%s is not valid base64; make a key with \"lictor keygen\"", b.keyAt("encrypt"))
		return Secret{}
	}
	switch len(raw) {
	case 16, 24, 32:
		return NewSecret(raw)
	}
	b.errorf("%s must be 16, 24 or 32 bytes in base64, not %d; make a key with \"lictor keygen\"", b.keyAt("encrypt"), len(raw))
	return Secret{}
}

func (b *builder) timers(prefix string) GossipTimers {
	return GossipTimers{
		GossipNodes:    b.atLeast(prefix+"gossip_nodes", 1),
		GossipInterval: b.positive(prefix + "gossip_interval"),
		ProbeInterval:  b.positive(prefix + "probe_interval"),
		ProbeTimeout:   b.positive(prefix + "probe_timeout"),
		SuspicionMult:  b.atLeast(prefix+"suspicion_mult", 1),
		RetransmitMult: b.atLeast(prefix+"retransmit_mult", 1),
	}
}

func (b *builder) limits() Limits {
	l := Limits{
		HTTPMaxConnsPerClient: noLimit(b.num("limits.http_max_conns_per_client")),
		HTTPSHandshakeTimeout: b.positive("limits.https_handshake_timeout"),
		RPCHandshakeTimeout:   b.positive("limits.rpc_handshake_timeout"),
		RPCClientTimeout:      b.positive("limits.rpc_client_timeout"),
		RPCHoldTimeout:        b.positive("performance.rpc_hold_timeout"),
		RPCMaxConnsPerClient:  noLimit(b.num("limits.rpc_max_conns_per_client")),
		RPCMaxBurst:           b.positiveNum("limits.rpc_max_burst"),
		HTTPMaxBodySize:       b.positiveNum("limits.http_max_request_body_size"),
		KVMaxValueSize:        b.positiveNum("limits.kv_max_value_size"),
		DefaultQueryTime:      b.positive("default_query_time"),
		MaxQueryTime:          b.positive("max_query_time"),
	}
	l.TxnMaxReqLen = max(b.positiveNum("limits.txn_max_req_len"), l.KVMaxValueSize)
	b.read("limits.rpc_rate", &l.RPCRate)
	l.RPCRate = max(l.RPCRate, 0)
	l.Requests = b.requestLimits()
	if l.RPCClientTimeout > time.Hour {
		b.warnf("%s is more than 1h; the agent uses 1h", b.keyAt("limits.rpc_client_timeout"))
		l.RPCClientTimeout = time.Hour
	}
	const reserved = 20 // files and connections besides those of the HTTP API
	most, limited := b.env.maxFiles()
	if free := max(int(min(most, math.MaxInt32))-reserved, 1); limited && l.HTTPMaxConnsPerClient > free {
		b.warnf("%s is %d, but this process may open %d files and needs %d of them for itself; lower the setting, or raise the limit with ulimit -n, or LimitNOFILE in the systemd unit",
			b.keyAt("limits.http_max_conns_per_client"), l.HTTPMaxConnsPerClient, most, reserved)
		l.HTTPMaxConnsPerClient = free
	}
	if limited { // the other half is for gossip, RPC and the disk
		l.HTTPMaxConns = max(int(min(most/2, math.MaxInt32)), l.HTTPMaxConnsPerClient)
	}
	return l
}

func (b *builder) requestLimits() (l RequestLimits) {
	const key = "limits.request_limits"
	b.oneOf(key+".mode", RequestsDisabled, RequestsPermissive, RequestsEnforcing)
	b.read(key, &l)
	l.Mode = cmp.Or(l.Mode, RequestsDisabled)
	l.ReadRate, l.WriteRate = max(l.ReadRate, 0), max(l.WriteRate, 0)
	if l.Mode != RequestsDisabled && l.ReadRate+l.WriteRate == 0 {
		b.warnf("%s has no effect, because neither \"read_rate\" nor \"write_rate\" is more than zero", b.keyAt(key+".mode"))
	}
	return l
}

// noLimit returns a limit for connections. Zero and less mean that there is none, as in Consul; the
// parts of the agent take zero for their default.
func noLimit(n int) int {
	if n <= 0 {
		return -1
	}
	return n
}

func (b *builder) http() HTTP {
	h := HTTP{
		BlockEndpoints:     b.list("http_config.block_endpoints"),
		ResponseHeaders:    b.responseHeaders(),
		AllowWriteHTTPFrom: b.prefixes("http_config.allow_write_http_from"),
		AllowedHosts:       b.allowedHosts(),
		MaxHeaderBytes:     max(b.num("http_config.max_header_bytes"), 0),
		ReadHeaderTimeout:  b.duration("http_config.read_header_timeout"),
		IdleTimeout:        b.duration("http_config.idle_timeout"),
		DisablePathFilter:  b.boolean("disable_http_unprintable_char_filter", false),
		CheckKeys:          !b.boolean("disable_kv_key_validation", true),
		EnableDebug:        b.boolean("enable_debug", false),
		UseCache:           b.boolean("http_config.use_cache", true),
		Streaming:          b.boolean("use_streaming_backend", true),
		DisableCoordinates: b.boolean("disable_coordinates", false),
		CoordinateInterval: b.positive("sync_coordinate_interval_min"),
		CoordinateRate:     b.rate("sync_coordinate_rate_target"),
		TranslateWAN:       b.boolean("translate_wan_addrs", false),
		DiscoveryMaxStale:  b.duration("discovery_max_stale"),
		UIPath:             b.uiPath(),
		RPCAuthKey:         b.rpcAuthKey(),
		CacheFetchBurst:    b.positiveNum("cache.entry_fetch_max_burst"),
	}
	b.read("cache.entry_fetch_rate", &h.CacheFetchRate)
	h.CacheFetchRate = max(h.CacheFetchRate, 0)
	return h
}

var uiPathPattern = regexp.MustCompile(`^/?(?:[A-Za-z0-9_-]+/)*[A-Za-z0-9_-]*$`)

// uiPath returns the path of the web pages with a slash at each end, or "" if they are off.
func (b *builder) uiPath() string {
	key := "ui_config.content_path"
	if !b.isSet(key) {
		key = "ui_content_path"
	}
	switch first, _, _ := strings.Cut(strings.Trim(b.str(key), "/"), "/"); {
	case !uiPathPattern.MatchString(b.str(key)):
		b.fault(key, "must be a path such as /ui/, of letters, digits, \"-\" and \"_\"")
	case first == "v1" || first == "debug":
		b.fault(key, "must not begin with /%s/, because the HTTP API uses these paths", first)
	}
	path := strings.Trim(b.str(key), "/") + "/"
	switch {
	case !b.boolean("ui_config.enabled", b.boolean("ui", true)):
		return ""
	case b.str(key) == "":
		return "/ui/"
	case path == "/":
		return path
	}
	return "/" + path
}

// allowedHosts returns the additional names under which browsers may use the API.
func (b *builder) allowedHosts() []string {
	var out []string
	b.each("http_config.allowed_hosts", func(item *treeNode) error {
		name := strings.ToLower(strings.TrimSuffix(item.str, "."))
		labels := strings.Split(strings.TrimPrefix(name, "*."), ".")
		if slices.ContainsFunc(labels, func(l string) bool { return !isDNSLabel(l) }) {
			return errors.New("not a name such as consul.example.com, or *.example.com for all names below it")
		}
		out = append(out, name)
		return nil
	})
	return out
}

func (b *builder) rpcAuthKey() Secret {
	if b.isSet("rpc_auth_key") && b.str("rpc_auth_key") == "" {
		b.errorf("%s is empty", b.keyAt("rpc_auth_key"))
	}
	return NewSecret([]byte(b.str("rpc_auth_key")))
}

// lineBreaks replaces line breaks by spaces. A long Content-Security-Policy often has some. In a header,
// the next line could be read as another header.
var lineBreaks = strings.NewReplacer("\r", " ", "\n", " ")

// responseHeaders returns the headers to add to each answer of the API. It leaves out those that HTTP
// does not permit.
func (b *builder) responseHeaders() map[string]string {
	const key = "http_config.response_headers"
	headers := map[string]string{}
	b.pairs(key, func(name, value string) error {
		value = strings.TrimSpace(lineBreaks.Replace(value))
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			return fmt.Errorf("header %.64q contains a character that is not allowed in headers", name)
		}
		headers[name] = value
		return nil
	})
	return headers
}

func (b *builder) log() Log {
	levels := map[string]string{"TRACE": "TRACE", "DEBUG": "DEBUG", "INFO": "INFO", "WARN": "WARN", "ERROR": "ERROR", "ERR": "ERROR"}
	if levels[strings.ToUpper(b.str("log_level"))] == "" {
		b.fault("log_level", "must be trace, debug, info, warn or error, not %.64q", b.str("log_level"))
	}
	if !syslogFacilities[strings.ToUpper(b.str("syslog_facility"))] {
		b.fault("syslog_facility", "is %.64q, which is not a syslog facility", b.str("syslog_facility"))
	}
	l := Log{
		Level:          levels[strings.ToUpper(b.str("log_level"))],
		JSON:           b.boolean("log_json", false),
		File:           b.str("log_file"),
		RotateDuration: b.duration("log_rotate_duration"),
		RotateBytes:    max(b.num("log_rotate_bytes"), 0),
		RotateMaxFiles: max(b.num("log_rotate_max_files"), -1),
		Syslog:         b.boolean("enable_syslog", false),
		SyslogFacility: strings.ToUpper(b.str("syslog_facility")),
	}
	if l.File != "" && l.RotateDuration == 0 {
		l.RotateDuration = 24 * time.Hour
	}
	return l
}

var syslogFacilities = func() map[string]bool {
	known := map[string]bool{}
	for name := range strings.FieldsSeq("KERN USER MAIL DAEMON AUTH SYSLOG LPR NEWS UUCP CRON AUTHPRIV FTP " +
		"LOCAL0 LOCAL1 LOCAL2 LOCAL3 LOCAL4 LOCAL5 LOCAL6 LOCAL7") {
		known[name] = true
	}
	return known
}()

func (b *builder) telemetry() Telemetry {
	var t Telemetry
	b.read("telemetry", &t)
	for i, rule := range b.list("telemetry.prefix_filter") {
		switch {
		case strings.HasPrefix(rule, "+"):
			t.AllowedPrefixes = append(t.AllowedPrefixes, rule[1:])
		case strings.HasPrefix(rule, "-"):
			t.BlockedPrefixes = append(t.BlockedPrefixes, rule[1:])
		default:
			b.warnf("%s is ignored, because it does not begin with + or -", b.tree.get("telemetry.prefix_filter").itemAt("telemetry.prefix_filter", i))
		}
	}
	return t
}
