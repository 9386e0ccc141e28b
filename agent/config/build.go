package config

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"lictor/agent/config/decode"
)

// builder builds a Config from the merged sources. The type of each value has already been checked; builder checks ranges, and
// settings that depend on each other.
//
// A mistake is reported in one of these ways (see mistakes.go):
//   - errorf prevents the start.
//   - needsf does the same for a missing key, unless the sources are only a part of a configuration.
//   - faultAndReset lets the agent start. It replaces the value in the tree with its default, so a caller that reads the key
//     again gets a valid value.
//   - unprotectedf adds a warning that also makes the validate command fail.
//   - warnOfChange adds a warning that also stops a takeover: see differences.go.
//   - warnf only adds a warning.
type builder struct {
	*problems
	tree     *treeNode
	defaults *treeNode // the tree without the user's settings
	env      env
	dev      bool // a -dev agent that runs alone; false for one that joins another agent (sources.devMember)

	joining Member  // the fields of Config.Member that are known before the build: File, Step, API and Token
	sources sources // kept so that Config.Follow can build again without reading the user's files
	// resolved has the addresses and the node name after templates and defaults, by key. Only client_addr can have several values.
	resolved map[string][]string

	missing        []string // what else an agent would need to start on this machine; becomes Config.Missing
	templateFailed bool     // an address template did not find exactly one address on this machine
}

// isSet reports whether key has a value, which may be its default.
func (b *builder) isSet(key string) bool { return b.tree.get(key) != nil }

// configured reports whether a file or a flag sets key. A default does not count.
func (b *builder) configured(key string) bool {
	n := b.tree.get(key)
	return n != nil && n.place.file != builtInName
}

// mayBeElsewhere reports whether key may be set in files or flags that the builder does not see.
func (b *builder) mayBeElsewhere(key string) bool { return b.env.isPart && !b.configured(key) }

// needsf adds an error that setting the key needed would fix. If that key may be set elsewhere, it adds to Config.Missing instead.
// It adds each message once.
func (b *builder) needsf(needed, format string, args ...any) {
	switch text := fmt.Sprintf(format, args...); {
	case !b.markReported("needs " + text):
	case b.configured(needed):
		b.errorf("%s", text)
	case b.env.isPart:
		b.missing = append(b.missing, text)
	default:
		b.errorf("%w", incompleteError(text))
	}
}

// ErrIncomplete matches the errors about settings that other files or flags could supply.
var ErrIncomplete = errors.New("the configuration is incomplete")

type incompleteError string

func (e incompleteError) Error() string        { return string(e) }
func (e incompleteError) Is(target error) bool { return target == ErrIncomplete }

// keyAt returns the start of an error message: the file and line where key is set, and its name.
func (b *builder) keyAt(key string) string {
	if n := b.tree.get(key); n != nil && n.place.file != builtInName {
		if n.parts().oldKey != "" {
			key = n.parts().oldKey
		}
		return n.place.String() + ": key \"" + key + "\""
	}
	return "key \"" + key + "\""
}

// read decodes the value of key, which may be a whole stanza, into *target. It leaves *target unchanged if the key is not set.
func (b *builder) read(key string, target any) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	if err := decode.KnownInto(n.raw(nil), target); err != nil { // problems.check has reported values of a wrong type before the build
		b.errorf("%s: %w", b.keyAt(key), err)
	}
}

func (b *builder) str(key string) string { return b.tree.stringAt(key) }

// boolean returns the value of key, or fallback if the key is not set.
func (b *builder) boolean(key string, fallback bool) bool {
	b.read(key, &fallback)
	return fallback
}

func (b *builder) num(key string) (n int) {
	b.read(key, &n)
	return n
}

// fill sets the fields of a struct that have the tag "key", also in the structs within it.
func (b *builder) fill(v reflect.Value) {
	for f, value := range v.Fields() {
		if key := f.Tag.Get("key"); key != "" {
			b.read(key, value.Addr().Interface())
		} else if f.IsExported() && value.Kind() == reflect.Struct {
			b.fill(value)
		}
	}
}

// checkRange adds a fault if the value of a key is outside of the range in schemaTable. It adds an error instead
// if the range is ">0" and the key is a security setting that only Lictor has.
func (b *builder) checkRange(f *field) {
	if f.limits == "" || !b.isSet(f.path) {
		return
	}
	n := b.tree.get(f.path).number()
	if f.kind == kindDuration {
		n = float64(b.duration(f.path))
	}
	if f.limits == ">0" {
		switch {
		case n > 0:
		case f.lictorOnly && f.protects:
			b.errorf("%s must be greater than zero", b.keyAt(f.path))
		default:
			b.faultAndReset(f.path, "must be greater than zero")
		}
		return
	}
	// The other ranges have the form "2..3" or "1..". In the second form, Sscan leaves highest unchanged.
	lowest, highest := 0.0, math.Inf(1)
	_, _ = fmt.Sscan(strings.Replace(f.limits, "..", " ", 1), &lowest, &highest)
	switch {
	case n >= lowest && n <= highest: // the value is in its range
	case lowest == highest:
		b.faultAndReset(f.path, "must be %.0f", lowest)
	case math.IsInf(highest, 1):
		b.faultAndReset(f.path, "must be %.0f or more", lowest)
	default:
		b.faultAndReset(f.path, "must be %.0f to %.0f", lowest, highest)
	}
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

func (b *builder) list(key string) (list []string) {
	b.read(key, &list)
	return list
}

func (b *builder) dict(key string) map[string]string {
	pairs := map[string]string{}
	b.read(key, &pairs)
	return pairs
}

// prefixes returns the allowlist of networks at key. An empty list allows all addresses, so it is an error if the list
// has items but none is valid.
func (b *builder) prefixes(key string) []netip.Prefix {
	var out []netip.Prefix
	itemCount := len(b.list(key))
	b.filterItems(key, func(item *treeNode) error {
		prefix, err := netip.ParsePrefix(strings.TrimSpace(item.str))
		if err != nil {
			return errors.New("not a CIDR such as 10.0.0.0/8")
		}
		out = append(out, prefix.Masked())
		return nil
	})
	if itemCount > 0 && len(out) == 0 {
		b.errorf("%s contains no valid CIDR, so the agent would accept requests from anywhere", b.keyAt(key))
	}
	return out
}

// build returns the configuration, and adds its mistakes to b.problems. fill first sets the fields that have the tag "key".
// The methods after it check these fields and compute the others. Their order matters: later ones read the results of earlier
// ones.
func (b *builder) build() *Config {
	b.resolved = map[string][]string{}
	c := &Config{ACL: ACL{TokenPersistence: true}}
	schema().walk(b.checkRange)
	b.fill(reflect.ValueOf(c).Elem())
	b.node(&c.Node)
	b.server(&c.Server, c.Node)
	b.acl(&c.ACL, c.Node)
	c.Ports = b.ports()
	b.network(&c.Network)
	c.TLS = b.tls()
	b.http(&c.HTTP)
	b.join(&c.Join, c.Node)
	c.Member = b.member(c)
	c.Listeners = b.listeners(c)
	b.dns(&c.DNS, c.Listeners.DNS)
	b.gossip(&c.Gossip)
	b.limits(&c.Limits)
	b.log(&c.Log)
	c.Audit = b.audit()
	b.telemetry(&c.Telemetry)
	c.Health.EnableLocalScripts = b.boolean("enable_local_script_checks", c.Health.EnableScripts)
	c.Services = b.services(c.Health, schema().lookup("services"))
	c.Checks = b.checks(c.Health)
	c.Watches = b.watches()
	b.warnOfSharedIDs(c.Services, c.Checks)
	b.checkCombinations(c)
	return c
}

var (
	dnsLabel = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?$`)
	metaKey  = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
)

// isDNSLabel reports whether resolvers accept a name. Our DNS interface accepts more. The
// underscore is allowed because many names have one and resolvers accept it.
func isDNSLabel(name string) bool { return len(name) <= 63 && dnsLabel.MatchString(name) }

func (b *builder) node(n *Node) {
	n.Name = strings.TrimSpace(b.str("node_name"))
	n.ID = strings.ToLower(strings.TrimSpace(b.str("node_id")))
	n.Datacenter = strings.ToLower(b.str("datacenter"))
	n.PrimaryDatacenter = strings.ToLower(b.str("primary_datacenter"))
	n.Domain = strings.TrimSuffix(b.str("domain"), ".")
	n.AltDomain = strings.TrimSuffix(b.str("alt_domain"), ".")
	n.Dev, n.DevKeys, n.DevHTTPS = b.dev, b.dev && !b.sources.devKind.plaintext, b.dev && !b.sources.devKind.noHTTPS
	if n.Name == "" {
		host, err := b.env.hostname()
		if err != nil {
			b.errorf("key \"node_name\" is not set and the host name cannot be read: %w", err)
		}
		n.Name = strings.TrimSpace(host)
		// The second -dev agent on a machine is called HOST-2, and so on, because names must differ if the agents join.
		if earlierAgents := b.sources.devPortOffset / devPortStep; earlierAgents > 0 {
			n.Name = fmt.Sprintf("%s-%d", n.Name, earlierAgents+1)
		}
	}
	b.resolved["node_name"] = []string{n.Name}
	b.checkNode(n)
}

func (b *builder) join(j *Join, n Node) {
	j.RetryMaxLAN, j.RetryMaxWAN = max(b.num("retry_max"), 0), max(b.num("retry_max_wan"), 0)
	j.LeaveOnTerminate = b.boolean("leave_on_terminate", !n.Server)
	j.SkipLeaveOnInterrupt = b.boolean("skip_leave_on_interrupt", n.Server)
	j.RetryLAN, j.CloudLAN = b.joinAddrs("retry_join")
	j.RetryWAN, j.CloudWAN = b.joinAddrs("retry_join_wan")
	if len(j.RetryWAN)+len(j.CloudWAN) > 0 && !n.Server {
		b.warnf("%s has no effect on a client agent", b.keyAt("retry_join_wan"))
	}
	if j.AdvertiseReconnectTimeout > 0 && n.Server {
		b.faultAndReset("advertise_reconnect_timeout", "is for client agents only")
		j.AdvertiseReconnectTimeout = 0
	}
	if j.ServerRejoinAgeMax < 6*time.Hour {
		b.faultAndReset("server_rejoin_age_max", "must be 6h or more")
		j.ServerRejoinAgeMax = b.duration("server_rejoin_age_max") // faultAndReset has put the default there
	}
}

func (b *builder) gossip(g *Gossip) {
	g.Encrypt = b.gossipKey()
	if g.RotateInterval != 0 && g.RotateInterval < minRotateInterval {
		b.errorf("%s must be 1h or more, or 0 to turn it off", b.keyAt(rotateInterval))
	}
	if g.RotateInterval != 0 && g.DisableKeyringFile {
		b.warnf("%s has no effect, because \"disable_keyring_file\" is true: without the file, no server knows how old the key is",
			b.keyAt(rotateInterval))
	}
	if g.AllowPlaintext && !g.Encrypt.Empty() {
		b.warnf("%s has no effect, because \"encrypt\" is set", b.keyAt("encrypt_allow_plaintext"))
	}
	if !g.Encrypt.Empty() && g.VerifyIncoming && !g.VerifyOutgoing {
		b.warnf("%s is false, but \"encrypt_verify_incoming\" is true: "+
			"this agent sends plaintext and refuses plaintext, so it cannot gossip with agents that still send plaintext; "+
			"set \"encrypt_verify_incoming\" to false until all agents have \"encrypt_verify_outgoing\" set to true",
			b.keyAt("encrypt_verify_outgoing"))
	}
}

const (
	rotateInterval = "encrypt_rotate_interval"
	// minRotateInterval gives agents that were down for a while time to get the new key.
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
		b.errorf("%s is not valid base64; create a key with \"lictor keygen\"", b.keyAt("encrypt"))
		return Secret{}
	}
	switch len(raw) {
	case 16, 24, 32:
		return NewSecret(raw)
	}
	b.errorf("%s must be 16, 24 or 32 bytes in base64, not %d; create a key with \"lictor keygen\"", b.keyAt("encrypt"), len(raw))
	return Secret{}
}

// limits completes the limits. It lowers the limits on connections to what the process's limit on open files allows.
func (b *builder) limits(l *Limits) {
	l.HTTPMaxConnsPerClient = connLimit(b.num("limits.http_max_conns_per_client"))
	l.RPCMaxConnsPerClient = connLimit(b.num("limits.rpc_max_conns_per_client"))
	l.RPCRate, l.RPCMaxBurst = max(l.RPCRate, 0), b.positiveNum("limits.rpc_max_burst")
	const largestOwnHeader = 256 // with a lower limit, a server could refuse the calls of its own agents
	if l.RPCMaxHeaderBytes = b.positiveNum("limits.rpc_max_header_bytes"); l.RPCMaxHeaderBytes < largestOwnHeader {
		b.errorf("%s must be at least %d", b.keyAt("limits.rpc_max_header_bytes"), largestOwnHeader)
	}
	l.HTTPMaxBodySize = b.positiveNum("limits.http_max_request_body_size")
	l.KVMaxValueSize = b.positiveNum("limits.kv_max_value_size")
	l.TxnMaxReqLen = max(b.positiveNum("limits.txn_max_req_len"), l.KVMaxValueSize)
	const smallestResponseLimit = 1 << 20 // with a lower limit, an agent could not read a value of the default size
	if l.MaxResponseSize = max(b.num("limits.max_response_size"), 0); l.MaxResponseSize > 0 && l.MaxResponseSize < smallestResponseLimit {
		b.errorf("%s is in bytes, and must be at least %d", b.keyAt("limits.max_response_size"), smallestResponseLimit)
	}
	b.requestLimits(&l.Requests)
	if l.RPCClientTimeout > time.Hour {
		b.warnf("%s is more than 1h; the agent uses 1h", b.keyAt("limits.rpc_client_timeout"))
		l.RPCClientTimeout = time.Hour
	}
	const reserved = 20 // files and connections besides those of the HTTP API
	maxFiles, limited := b.env.maxFiles()
	if !limited {
		maxFiles = math.MaxInt32
	}
	files := int(min(maxFiles, math.MaxInt32))
	if availableFiles := max(files-reserved, 1); limited && l.HTTPMaxConnsPerClient > availableFiles {
		b.warnf("%s is %d, but this process can open only %d files and needs %d of them for itself; "+
			"lower the setting, or raise the limit with ulimit -n, or LimitNOFILE in the systemd unit",
			b.keyAt("limits.http_max_conns_per_client"), l.HTTPMaxConnsPerClient, maxFiles, reserved)
		l.HTTPMaxConnsPerClient = availableFiles
	}
	l.FilesForConns = filesForConns(files)
}

// filesForConns returns how many connections a process with this limit of open files may accept. The agent keeps an eighth of the files for
// the disk, gossip, health checks, the connections that it opens itself, and those of operators and of new servers.
func filesForConns(files int) int {
	const leastReserve, largestReserve = 128, 8192
	reserve := min(max(files/8, leastReserve), largestReserve)
	return max(files-reserve, files/2, 1)
}

const requestLimitsMode = "limits.request_limits.mode"

func (b *builder) requestLimits(l *RequestLimits) {
	b.oneOf(requestLimitsMode, RequestsDisabled, RequestsPermissive, RequestsEnforcing)
	l.Mode = cmp.Or(l.Mode, RequestsDisabled)
	l.ReadRate, l.WriteRate = max(l.ReadRate, 0), max(l.WriteRate, 0)
	if l.Mode != RequestsDisabled && l.ReadRate+l.WriteRate == 0 {
		b.warnf("%s has no effect, because neither \"read_rate\" nor \"write_rate\" is greater than zero", b.keyAt(requestLimitsMode))
	}
	modeIsSet := b.configured(requestLimitsMode) && b.str(requestLimitsMode) != ""
	if !modeIsSet && l.ReadRate+l.WriteRate > 0 {
		rate := "limits.request_limits.read_rate"
		if l.ReadRate == 0 {
			rate = "limits.request_limits.write_rate"
		}
		b.unprotectedf("%s has no effect, because %q is not set; set that to %q", b.keyAt(rate), requestLimitsMode, RequestsEnforcing)
	}
}

// connLimit converts a configured connection limit. As in Consul, zero or less means no limit. That becomes -1, because
// the parts of the agent read zero as their default.
func connLimit(n int) int {
	if n <= 0 {
		return -1
	}
	return n
}

func (b *builder) http(h *HTTP) {
	h.ResponseHeaders = b.responseHeaders()
	h.AllowWriteHTTPFrom = b.prefixes("http_config.allow_write_http_from")
	h.AllowedHosts = b.allowedHosts()
	h.MaxHeaderBytes = max(b.num("http_config.max_header_bytes"), 0)
	h.CheckKeys = !b.boolean("disable_kv_key_validation", true)
	h.UseCache = b.boolean("http_config.use_cache", true)
	h.CacheFetchRate, h.CacheFetchBurst = max(h.CacheFetchRate, 0), b.positiveNum("cache.entry_fetch_max_burst")
	h.Streaming = b.boolean("use_streaming_backend", true)
	h.UIPath = b.uiPath()
	b.checkBlockedPaths(h.BlockEndpoints)
}

// notPlainPath matches text that cannot occur in a decoded request path: a wildcard, a query string, a percent escape,
// trailing white space, a second path, or a placeholder from the documentation of a route.
var notPlainPath = regexp.MustCompile(`[*?]|%[0-9A-Fa-f]{2}|\s$|[,;|\s]/|/(:\w+|\{\w+\}|<\w+>|\.\.\.)(/|$)`)

// checkBlockedPaths adds an error for each entry of block_endpoints that can never match a request.
// httpapi.CheckBlocked compares the other entries with the routes.
func (b *builder) checkBlockedPaths(paths []string) {
	const key = "http_config.block_endpoints"
	for i, path := range paths {
		switch at := b.tree.get(key).itemAt(key, i); {
		case path == "": // blocks everything, as in Consul
		case path[0] != '/':
			b.errorf("%s would block nothing, because it does not begin with a slash; write it like \"/v1/kv\"", at)
		case notPlainPath.MatchString(path):
			b.errorf("%s would block nothing; write a single path prefix, like \"/v1/kv\", without *, ?, "+
				"placeholders, %%-escapes and spaces around it",
				at)
		}
	}
}

var uiPathPattern = regexp.MustCompile(`^/?(?:[A-Za-z0-9_-]+/)*[A-Za-z0-9_-]*$`)

// uiPath returns the path of the web pages with a slash at each end, or "" if they are off.
func (b *builder) uiPath() string {
	// ui_content_path and ui are the older names of the two keys in ui_config.
	key := "ui_config.content_path"
	if !b.isSet(key) {
		key = "ui_content_path"
	}
	switch first, _, _ := strings.Cut(strings.Trim(b.str(key), "/"), "/"); {
	case !uiPathPattern.MatchString(b.str(key)):
		b.faultAndReset(key, "must be a path such as /ui/, made of letters, digits, \"-\" and \"_\"")
	case first == "v1" || first == "debug":
		b.faultAndReset(key, "must not begin with /%s/, because the HTTP API uses these paths", first)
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
	b.filterItems("http_config.allowed_hosts", func(item *treeNode) error {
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

// lineBreaks replaces line breaks with spaces. A long Content-Security-Policy often has line breaks, and the text after
// one could be read as another header.
var lineBreaks = strings.NewReplacer("\r", " ", "\n", " ")

// responseHeaders returns the headers to add to each response of the API. An invalid header is an error and not a
// warning, because headers such as X-Frame-Options protect browsers.
func (b *builder) responseHeaders() map[string]string {
	const key = "http_config.response_headers"
	headers := map[string]string{}
	for name, value := range b.dict(key) {
		value = strings.TrimSpace(lineBreaks.Replace(value))
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			b.errorf("%s: header %.64q contains a character that is not allowed in headers", b.keyAt(key), name)
		}
		headers[name] = value
	}
	return headers
}

func (b *builder) log(l *Log) {
	levels := map[string]string{"TRACE": "TRACE", "DEBUG": "DEBUG", "INFO": "INFO", "WARN": "WARN", "ERROR": "ERROR", "ERR": "ERROR"}
	if levels[strings.ToUpper(b.str("log_level"))] == "" {
		b.faultAndReset("log_level", "must be trace, debug, info, warn or error, not %.64q", b.str("log_level"))
	}
	if !slices.Contains(syslogFacilities, strings.ToUpper(b.str("syslog_facility"))) {
		b.faultAndReset("syslog_facility", "is %.64q, which is not a syslog facility", b.str("syslog_facility"))
	}
	l.Level, l.SyslogFacility = levels[strings.ToUpper(b.str("log_level"))], strings.ToUpper(b.str("syslog_facility"))
	l.RotateBytes, l.RotateMaxFiles = max(b.num("log_rotate_bytes"), 0), max(b.num("log_rotate_max_files"), -1)
	if l.File != "" && l.RotateDuration == 0 {
		l.RotateDuration = 24 * time.Hour
	}
}

var syslogFacilities = strings.Fields("KERN USER MAIL DAEMON AUTH SYSLOG LPR NEWS UUCP CRON AUTHPRIV FTP " +
	"LOCAL0 LOCAL1 LOCAL2 LOCAL3 LOCAL4 LOCAL5 LOCAL6 LOCAL7")

func (b *builder) telemetry(t *Telemetry) {
	for i, rule := range b.list("telemetry.prefix_filter") {
		switch {
		case strings.HasPrefix(rule, "+"):
			t.AllowedPrefixes = append(t.AllowedPrefixes, rule[1:])
		case strings.HasPrefix(rule, "-"):
			t.BlockedPrefixes = append(t.BlockedPrefixes, rule[1:])
		default:
			b.warnf("%s is ignored, because it does not begin with + or -",
				b.tree.get("telemetry.prefix_filter").itemAt("telemetry.prefix_filter", i))
		}
	}
}
