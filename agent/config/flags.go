package config

import (
	"errors"
	"flag"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Flags are the flags of the agent command. Call Register, parse the command line, then
// call Load. Register must be called only once. The zero value is an empty command line.
type Flags struct {
	// Paths are the values of -config-file and -config-dir, in the order given.
	Paths []string
	// Format is -config-format: "", "json" or "hcl".
	Format string
	// Dev is -dev.
	Dev bool
	// AsConsul reports that the program was called as consul. -dev then has Consul's defaults for encryption and access control.
	AsConsul bool
	// DevDir is the data_dir of a -dev agent that joins another one with a join token. It is "" if the agent
	// runs alone, in memory.
	DevDir string
	// DevPorts is added to the default ports of a -dev agent: see Config.UseFreePorts.
	DevPorts int
	// HCL are the values of -hcl, in the order given.
	HCL []string
	// JoinToken is -join-token. The caller may also set it from the environment.
	JoinToken Secret
	// IntroToken takes precedence over auto_config.intro_token. The caller may set it from the
	// environment.
	IntroToken Secret

	set []setting // the given flags that set a key of the configuration, in the order given

	// ReadEnvironment sets these.
	local   localConfig
	devKind devKind
}

// setting is the value of a flag that sets a key.
type setting struct {
	key   string
	value *treeNode
}

// flagKeys are the flags that set a key of the configuration. If the key is a list, its
// flag may be given several times, and Register says so in the usage text.
var flagKeys = []struct{ name, key, usage string }{
	{"advertise", "advertise_addr",
		"Advertise this `address` to other agents, which connect to it. The default is -bind or, if that is 0.0.0.0, the machine's private address."},
	{"advertise-wan", "advertise_addr_wan", "Advertise this `address` to other datacenters. The default is -advertise."},
	{"allow-write-http-from", "http_config.allow_write_http_from", "Allow writes through the HTTP API only from this `CIDR`."},
	{"alt-domain", "alt_domain", "Answer DNS queries for this `domain` too."},
	{"auto-reload-config", "auto_reload_config", "Reload when a configuration or certificate file changes."},
	{"authority", "authority.enabled",
		"Make this server the first of a new cluster that issues its agents' certificates. Other agents join with -join-token. " +
			"Needs -server."},
	{"bind", "bind_addr", "Listen on this `address` for traffic between agents."},
	{"bootstrap", "bootstrap", "Start a new cluster with this server as its only member. Same as -bootstrap-expect=1."},
	{"bootstrap-expect", "bootstrap_expect", "Start a new cluster when this `number` of servers have joined."},
	{"check_output_max_size", "check_output_max_size", "Keep at most this many `bytes` of a check's output."},
	{"client", "client_addr", "Listen on this `address` for the API and DNS."},
	{"data-dir", "data_dir", "Keep the agent's state in this `folder`. Required unless -dev is given."},
	{"datacenter", "datacenter", "`name` of the datacenter."},
	{"default-query-time", "default_query_time", "Default `duration` of a blocking query."},
	{"disable-host-node-id", "disable_host_node_id", "Create a random node id. With false, derive it from the machine's id."},
	{"disable-keyring-file", "disable_keyring_file", "Keep the gossip keys only in memory."},
	{"dns-port", "ports.dns", "`port` of the DNS interface. -1 turns it off."},
	{"domain", "domain", "`domain` for DNS names and the names in certificates."},
	{"enable-local-script-checks", "enable_local_script_checks", "Allow health checks in configuration files to run programs."},
	{"enable-script-checks", "enable_script_checks",
		"Allow all health checks to run programs. Anyone who can reach the API can then run programs on this machine."},
	{"encrypt", "encrypt",
		"Gossip `key` in base64. Other users of this machine may see it in the process list: prefer a configuration file."},
	{"encrypt-allow-plaintext", "encrypt_allow_plaintext", "Start without a gossip key even if this node had one before."},
	{"grpc-port", "ports.grpc", "any `port`; accepted, without effect"},
	{"grpc-tls-port", "ports.grpc_tls", "any `port`; accepted, without effect"},
	{"http-port", "ports.http", "`port` of the HTTP API. -1 turns it off."},
	{"https-port", "ports.https", "`port` of the HTTPS API. -1 turns it off."},
	{"join", "start_join", "Old name of -retry-join: an `address`."},
	{"join-wan", "start_join_wan", "Old name of -retry-join-wan: an `address`."},
	{"join-token-file", "join_token_file",
		"Join a cluster with the token in this `file`; - means standard input. Needs -retry-join. Create a token on a server with: " +
			"lictor join-token create."},
	{"log-file", "log_file", "Also write the log to this `file`."},
	{"log-json", "log_json", "Write the log as JSON."},
	{"log-level", "log_level", "Log messages of this `level` and above: trace, debug, info, warn or error."},
	{"log-rotate-bytes", "log_rotate_bytes", "Start a new log file after this many `bytes`."},
	{"log-rotate-duration", "log_rotate_duration", "Start a new log file after this `duration`."},
	{"log-rotate-max-files", "log_rotate_max_files", "Keep this `number` of old log files. 0 keeps all, -1 keeps none."},
	{"max-query-time", "max_query_time", "Maximum `duration` of a blocking query."},
	{"node", "node_name", "`name` of this node. The default is the host name."},
	{"node-id", "node_id", "Use this `uuid` as the id of this node."},
	{"node-meta", "node_meta", "Metadata of this node, as `key:value`."},
	{"non-voting-server", "non_voting_server", "accepted, without effect"},
	{"pid-file", "pid_file", "Write the process id to this `file`."},
	{"primary-gateway", "primary_gateways", "any `address`; accepted, without effect"},
	{"protocol", "protocol", "`version` of the gossip protocol: 2 or 3."},
	{"raft-protocol", "raft_protocol", "`version` of the Raft protocol. Only 3 is supported."},
	{"read-replica", "read_replica", "accepted, without effect"},
	{"recursor", "recursors", "Forward DNS queries for other domains to the server at this `address`."},
	{"rejoin", "rejoin_after_leave", "Rejoin the cluster at startup even if this node has left it."},
	{"retry-interval", "retry_interval", "Wait this `duration` between attempts to join."},
	{"retry-interval-wan", "retry_interval_wan", "Wait this `duration` between attempts to join the WAN pool."},
	{"retry-join", "retry_join", "Join the agent at this `address`, and retry until it succeeds."},
	{"retry-join-wan", "retry_join_wan", "Join the server at this `address` in the WAN pool, and retry until it succeeds."},
	{"retry-max", "retry_max", "Exit after this `number` of failed attempts to join. 0 means no limit."},
	{"retry-max-wan", "retry_max_wan", "Exit after this `number` of failed attempts to join the WAN pool. 0 means no limit."},
	{"rpc-port", "ports.rpc", "`port` of the local RPC, which commands use. -1 turns it off."},
	{"segment", "segment", "`name` of a network segment. Not supported."},
	{"serf-lan-allowed-cidrs", "serf_lan_allowed_cidrs", "Accept LAN gossip only from this `CIDR`."},
	{"serf-lan-bind", "serf_lan", "Listen on this `address` for LAN gossip. The default is -bind."},
	{"serf-lan-port", "ports.serf_lan", "`port` for LAN gossip."},
	{"serf-wan-allowed-cidrs", "serf_wan_allowed_cidrs", "Accept WAN gossip only from this `CIDR`."},
	{"serf-wan-bind", "serf_wan", "Listen on this `address` for WAN gossip. The default is -bind."},
	{"serf-wan-port", "ports.serf_wan", "`port` for WAN gossip. -1 turns it off."},
	{"server", "server", "Run as a server. Without it, the agent is a client."},
	{"server-port", "ports.server", "`port` on which servers accept RPC."},
	{"syslog", "enable_syslog", "Also write the log to syslog."},
	{"ui", "ui", "Serve the web UI on the HTTP API. This is the default."},
	{"ui-content-path", "ui_content_path", "`path` of the web UI. The default is /ui/."},
	{"ui-dir", "ui_dir", "any `folder`; accepted, without effect"},
}

// Register defines every flag of the agent command on fs. It parses only the type of each
// value; Load checks the rest. Its errors do not contain values, which may be secret.
func (f *Flags) Register(fs *flag.FlagSet) {
	addPath := func(v string) error {
		if v == "" {
			return errors.New("needs a path")
		}
		f.Paths = append(f.Paths, v)
		return nil
	}
	const repeat = " May be given several times."
	fs.Func("config-file", "Read this configuration `file`."+repeat, addPath)
	fs.Func("config-dir", "Read all configuration files in this `folder`."+repeat, addPath)
	fs.StringVar(&f.Format, "config-format", "", "Read every configuration file as this `format`: hcl or json.")
	fs.BoolVar(&f.Dev, "dev", false,
		"Run a server for development. It writes nothing to disk. It encrypts its traffic to other agents, unless the program "+
			"is run under the name consul; LICTOR_DEV_PLAINTEXT=true or false overrides that. If its ports are in use, it uses "+
			"others. With a join token, run a client agent that joins another -dev agent.")
	fs.Func("hcl", "Use this `fragment` of HCL configuration. It takes precedence over files and flags."+repeat, func(v string) error {
		f.HCL = append(f.HCL, v)
		return nil
	})
	fs.Func("join-token",
		"Join a cluster with this `token`. Other users of this machine may see it in the process list: prefer -join-token-file or LICTOR_JOIN_TOKEN.",
		func(v string) error {
			f.JoinToken = NewSecret([]byte(v))
			if f.JoinToken.Empty() {
				return errors.New("needs a token")
			}
			return nil
		})
	for _, fk := range flagKeys {
		keyField, usage := schema().lookup(fk.key), fk.usage
		repeatable := keyField.kind == kindList || keyField.kind == kindMap
		if repeatable && strings.HasSuffix(usage, ".") {
			usage += repeat
		}
		define := fs.Func
		if keyField.kind == kindBool {
			define = fs.BoolFunc
		}
		define(fk.name, usage, func(text string) error {
			value, err := parseFlag(keyField.kind, text, place{file: "flag -" + fk.name})
			if err == nil {
				f.set = append(f.set, setting{fk.key, value})
			}
			return err
		})
	}
}

// parseFlag returns the value of a flag whose key has the kind k.
func parseFlag(k valueKind, text string, at place) (*treeNode, error) {
	switch k {
	case kindBool:
		b, err := strconv.ParseBool(text)
		if err != nil {
			return nil, errors.New("must be true or false")
		}
		return &treeNode{kind: boolNode, place: at, boolean: b}, nil
	case kindInt:
		i, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return nil, errors.New("must be a whole number")
		}
		return newInt(i, at), nil
	case kindDuration:
		if d, err := ParseFlagDuration(text); err == nil { // Load reports an invalid duration, as it does for a file
			text = d.String()
		}
	case kindList:
		return newList(at, newString(text, at)), nil
	case kindMap:
		key, value, ok := strings.Cut(text, ":")
		if !ok {
			return nil, errors.New("must have the form key:value")
		}
		n := newObject(at)
		n.set(key, newString(value, at))
		return n, nil
	}
	return newString(text, at), nil
}

// listTree returns the flags that set lists. They are merged before the files, so that their values come first.
func (f *Flags) listTree() *treeNode { return f.tree(func(k nodeKind) bool { return k == listNode }) }

// otherTree returns all other flags. They are merged after the files, so that they take precedence.
func (f *Flags) otherTree() *treeNode { return f.tree(func(k nodeKind) bool { return k != listNode }) }

func (f *Flags) tree(wanted func(nodeKind) bool) *treeNode {
	root := newObject(place{file: "flags"})
	for _, s := range f.set {
		if !wanted(s.value.kind) {
			continue
		}
		flagTree := newObject(s.value.place)
		flagTree.put(s.key, clone(s.value))
		merge(schema(), root, flagTree)
	}
	return root
}

var errDuration = errors.New("must be a duration such as 10s, 5m or 30d")

// leadingDays splits a duration into its sign, its days, and the rest.
var leadingDays = regexp.MustCompile(`^([-+]?)([0-9.]+)d([0-9.].*)?$`)

// ParseFlagDuration is like time.ParseDuration. It also accepts days of 24 hours at the beginning, as in 30d or 1d12h.
// It is only for flags and the forms of the web pages. Configuration files and the API do not accept days, so that Consul can still
// read their values.
func ParseFlagDuration(text string) (time.Duration, error) {
	sign, days, rest := "", "0", text
	if m := leadingDays.FindStringSubmatch(text); m != nil {
		sign, days, rest = m[1], m[2], "0s"+m[3]
	}
	// time.ParseDuration knows no days. So parse their number as hours, and multiply by 24 below.
	daysAsHours, daysErr := time.ParseDuration(days + "h")
	d, restErr := time.ParseDuration(rest)
	overflows := daysAsHours > (math.MaxInt64-max(d, 0))/24
	if daysErr != nil || restErr != nil || overflows {
		return 0, errDuration
	}
	d += 24 * daysAsHours
	if sign == "-" {
		return -d, nil
	}
	return d, nil
}
