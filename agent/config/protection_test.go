package config

import (
	"crypto/fips140"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/tlsutil"
)

// settings has values by their paths, such as "acl.enabled". A path of an audit sink lacks the name of the sink.
type settings map[string]any

func (s settings) and(more settings) settings {
	all := settings{}
	maps.Copy(all, s)
	maps.Copy(all, more)
	return all
}

// protectionSample is a value with which a key protects something.
type protectionSample struct {
	value any
	needs settings // other settings, without which the key has no effect
	void  []any    // values that look right, and protect nothing
}

const (
	ageKey    = "age15749uly4rkcmkp56q0fkjmvj6chhf4lnf38tu89fyxwdhwgyn9zs59tm0l"
	gossipKey = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
	issuerKey = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n-----END PUBLIC KEY-----\n"
	static    = "auto_config.authorization.static."
)

// protectionSamples has a sample for each protecting key that is no block. The old keys take those of the new ones.
func protectionSamples(t *testing.T) map[string]protectionSample {
	ca, _, _, err := tlsutil.MakeDev("dc1", "consul", nil)
	if err != nil {
		t.Fatal(err)
	}
	var (
		server   = settings{"server": true}
		bucket   = server.and(settings{"backup.s3.bucket": "b"})
		open     = settings{"client_addr": "0.0.0.0"}
		files    = settings{"tls.defaults.ca_file": "ca", "tls.defaults.cert_file": "cert", "tls.defaults.key_file": "key"}
		client   = settings{"tls.defaults.ca_file": "ca", "retry_join": []any{"s1"}}
		acl      = settings{"acl.enabled": true}
		sink     = settings{"audit.sink.path": "/audit.json"}
		audit    = sink.and(settings{"audit.enabled": true})
		limited  = settings{requestLimitsMode: "enforcing"}
		issuer   = server.and(settings{"auto_config.authorization.enabled": true})
		withKeys = issuer.and(settings{static + "jwt_validation_pub_keys": []any{issuerKey}})
		network  = protectionSample{value: []any{"10.0.0.0/8"}, void: []any{[]any{"10.0.0.1"}, []any{"10.0.0.*"}}}
		modes    = []any{0o660, 0o400, "rw-------"}
	)
	samples := map[string]protectionSample{
		"bind_addr":              {value: "10.1.2.3"},
		"client_addr":            {value: "127.0.0.2"},
		"serf_lan":               {value: "10.1.2.3"},
		"serf_wan":               {value: "10.1.2.3"},
		"serf_lan_allowed_cidrs": network,
		"serf_wan_allowed_cidrs": network,
		"ports.dns":              {value: -1},
		"ports.http":             {value: -1},
		"ports.rpc":              {value: -1},
		"ports.serf_wan":         {value: -1},
		"addresses.dns":          {value: "127.0.0.1", needs: open},
		"addresses.http":         {value: "unix:///run/api.sock", void: []any{"/run/api.sock"}},
		"addresses.https":        {value: "127.0.0.1", needs: open.and(files).and(settings{"ports.https": 8501})},
		"addresses.rpc":          {value: "unix:///run/rpc.sock", needs: settings{"ports.rpc": 8400}},
		"unix_sockets.user":      {value: "lictor"},
		"unix_sockets.group":     {value: "lictor"},
		"unix_sockets.mode":      {value: "0660", void: modes},
		"rpc_auth_key":           {value: "secret"},

		"encrypt":                 {value: gossipKey, void: []any{"true"}},
		"encrypt_verify_incoming": {value: false},
		"encrypt_verify_outgoing": {value: false},
		"encrypt_rotate_interval": {value: "720h", void: []any{"-720h", "30d"}},
		"disable_keyring_file":    {value: true},

		"tls.internal_rpc.require_post_quantum": {value: true, needs: files.and(settings{"tls.defaults.verify_outgoing": true})},
		"enable_agent_tls_for_checks":           {value: true},
		"authority.enabled":                     {value: true, needs: server},
		"authority.certificate_ttl":             {value: "2h", void: []any{"0s"}},
		"authority.renew_expired_for":           {value: "2h", void: []any{"0s"}},
		"join_token_file":                       {value: "token"},
		"auto_encrypt.tls":                      {value: true, needs: client},
		"auto_encrypt.allow_tls":                {value: true, needs: server},
		"connect.enabled":                       {value: false},

		"limits.http_max_conns_per_client":  {value: 9},
		"limits.rpc_max_conns_per_client":   {value: 9},
		"limits.https_handshake_timeout":    {value: "1s"},
		"limits.rpc_handshake_timeout":      {value: "1s"},
		"limits.rpc_max_header_bytes":       {value: 300},
		"default_intention_policy":          {value: "deny", void: []any{"Deny"}},
		"limits.rpc_rate":                   {value: 9.5, void: []any{"9/s"}},
		"limits.rpc_max_burst":              {value: 9, needs: settings{"limits.rpc_rate": 9}},
		requestLimitsMode:                   {value: "enforcing", void: []any{"enforce", "Enforcing"}},
		"limits.request_limits.read_rate":   {value: 9.5, needs: limited},
		"limits.request_limits.write_rate":  {value: 9.5, needs: limited},
		"limits.http_max_request_body_size": {value: 9, void: []any{"9kb"}},
		"limits.kv_max_value_size":          {value: 9, void: []any{"9kb"}},
		"limits.txn_max_req_len":            {value: 9, needs: settings{"limits.kv_max_value_size": 8}},
		"cache.entry_fetch_rate":            {value: 9.5},
		"cache.entry_fetch_max_burst":       {value: 1, needs: settings{"cache.entry_fetch_rate": 9}},

		"backup.encrypt_to":  {value: []any{ageKey}, needs: server.and(settings{"backup.path": "/b"}), void: []any{"# a comment", "key.txt"}},
		"backup.s3.endpoint": {value: "https://s3.example.com", needs: bucket},

		"backup.s3.server_side_encryption": {value: "aws:kms", needs: bucket, void: []any{"kms", "true"}},
		"backup.s3.kms_key_id":             {value: "alias/backups", needs: bucket},

		"http_config.block_endpoints": {value: []any{"/v1/kv"}, void: []any{
			[]any{"v1/kv"}, []any{" /v1/kv"}, []any{"/v1/kv "}, []any{"/v1/kv/*"}, []any{"/v1/kv?recurse"}, []any{"/v1/kv/a%20b"},
			[]any{"/v1/kv,/v1/txn"}, []any{"http://localhost:8500/v1/kv"}, []any{"/v1/txn", "kv"},
			[]any{"/v1/kv/:key"}, []any{"/v1/kv/{key}"}, []any{"/v1/kv/<key>"}, []any{"/v1/kv/..."}, []any{"/v1/kv/|/v1/txn"}, []any{"/v1/kv/;/v1/txn"}}},
		"http_config.response_headers": {
			value: map[string]any{"X-Frame-Options": "DENY"}, void: []any{map[string]any{"X-Frame-Options:": "DENY"}}},
		"http_config.allow_write_http_from": network,
		"http_config.max_header_bytes":      {value: 9000},
		"http_config.read_header_timeout":   {value: "1s"},
		"disable_kv_key_validation":         {value: false},
		"discard_check_output":              {value: true},
		"ui_config.enabled":                 {value: false},
		"enable_script_checks":              {value: true},
		"enable_local_script_checks":        {value: true},

		"acl.enabled":                  {value: true},
		"acl_datacenter":               {value: "dc1"},
		"acl.default_policy":           {value: "deny", needs: acl, void: []any{"Deny", "denied"}},
		"acl.down_policy":              {value: "deny", needs: acl},
		"acl.policy_ttl":               {value: "1s", needs: acl},
		"acl.role_ttl":                 {value: "1s", needs: acl},
		"acl.token_ttl":                {value: "1s", needs: acl},
		"acl.enable_token_persistence": {value: false, needs: acl},
		"acl.enable_key_list_policy":   {value: true, needs: acl},
		"acl.msp_disable_bootstrap":    {value: true, needs: acl},
		"acl.tokens.dns":               {value: "secret", needs: acl},

		"auto_config.enabled":               {value: true, needs: client.and(settings{"auto_config.intro_token": "secret"})},
		"auto_config.authorization.enabled": {value: true, needs: server.and(settings{static + "jwt_validation_pub_keys": []any{issuerKey}})},
		static + "jwt_validation_pub_keys":  {value: []any{issuerKey}, needs: issuer},
		static + "jwks_url":                 {value: "https://issuer.example.com", needs: issuer},
		static + "jwks_ca_cert":             {value: string(ca), needs: issuer.and(settings{static + "jwks_url": "https://issuer.example.com"})},
		static + "oidc_discovery_url":       {value: "https://issuer.example.com", needs: issuer},
		static + "oidc_discovery_ca_cert": {
			value: string(ca), needs: issuer.and(settings{static + "oidc_discovery_url": "https://issuer.example.com"})},
		static + "bound_issuer":       {value: "us", needs: withKeys},
		static + "bound_audiences":    {value: []any{"agents"}, needs: withKeys},
		static + "jwt_supported_algs": {value: []any{"EdDSA"}, needs: withKeys},
		static + "claim_assertions": {
			value: []any{`value.node == "${node}"`}, needs: withKeys.and(settings{static + "claim_mappings": map[string]any{"sub": "node"}})},
		static + "expiration_leeway": {value: "1s", needs: withKeys},
		static + "not_before_leeway": {value: "1s", needs: withKeys},
		static + "clock_skew_leeway": {value: "1s", needs: withKeys},

		"audit.enabled":                 {value: true, needs: sink},
		"audit.sink.delivery_guarantee": {value: "enforced", needs: audit, void: []any{"enforce"}},
		"audit.sink.mode":               {value: "0640", needs: audit, void: modes},

		// Lictor cannot do what these ask for.
		static + "allow_reuse":             {value: false, needs: withKeys},
		"segment":                          {value: "a"},
		"partition":                        {value: "a"},
		"tls.https.verify_server_hostname": {value: true, needs: files},
	}
	for _, stanza := range []string{"tls.defaults.", "tls.internal_rpc.", "tls.https."} {
		verifying := settings{}
		if stanza != "tls.defaults." {
			verifying = files.and(settings{"tls.defaults.verify_incoming": true, "ports.https": 8501})
		}
		for key, sample := range map[string]protectionSample{
			"ca_file":                {value: "other", needs: verifying},
			"ca_path":                {value: "other", needs: verifying},
			"cert_file":              {value: "other", needs: settings{stanza + "key_file": "key"}},
			"key_file":               {value: "other", needs: settings{stanza + "cert_file": "cert"}},
			"tls_min_version":        {value: "TLSv1_3", void: []any{"1.3"}},
			"tls_cipher_suites":      {value: "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", void: []any{"HIGH", ","}},
			"tls_ecdh_curves":        {value: "X25519MLKEM768", void: []any{"kyber"}},
			"verify_incoming":        {value: true, needs: files},
			"verify_outgoing":        {value: true, needs: files},
			"verify_server_hostname": {value: true, needs: files},
		} {
			if _, special := samples[stanza+key]; !special {
				samples[stanza+key] = sample
			}
		}
	}
	for _, key := range slices.Concat(oldKeys, legacyTLS) {
		if sample, ok := samples[key.replacement]; ok {
			samples[key.old] = sample
		}
	}
	return samples
}

// TestSlipsInProtections gives each protecting key of the schema a wrong type, a wrong spelling, a wrong place, a value
// that protects nothing, and a reload without it. The agent must refuse the slip, or do what was meant.
func TestSlipsInProtections(t *testing.T) {
	t.Parallel()
	samples, dir := protectionSamples(t), t.TempDir()
	var keys, cases atomic.Int64
	t.Cleanup(func() { t.Logf("%d keys, %d cases", keys.Load(), cases.Load()) })
	for path := range samples {
		if f := schema().lookup(path); f == nil || !f.protects {
			t.Errorf("%s has a sample, but not the flag P", path)
		}
	}
	schema().walk(func(f *field) {
		if !f.protects || f.isBlock() || f.hasNoEffect() {
			return
		}
		t.Run(f.path, func(t *testing.T) {
			t.Parallel()
			sample, ok := samples[f.path]
			switch {
			case !ok:
				t.Fatal("add a sample to protectionSamples")
			case f.path == "backup.encrypt_to" && fips140.Enabled():
				t.Skip("age uses algorithms that FIPS 140-3 does not approve; make test-long runs it")
			}
			keys.Add(1)
			for _, format := range []string{"hcl", "json"} {
				s := &slips{T: t, field: f, sample: sample, dir: dir, format: format}
				s.tryAll()
				cases.Add(s.tried)
			}
		})
	})
}

// slips tries the slips of one key in one format.
type slips struct {
	*testing.T
	field       *field
	sample      protectionSample
	dir, format string

	meant, without *Config // nil if the agent refuses these settings
	tried          int64
}

func (s *slips) tryAll() {
	var err error
	s.meant, err = s.load(s.withValue(s.sample.value))
	s.without, _ = s.load(s.withoutKey())
	unsupported := strings.Fields(static + "allow_reuse segment partition tls.https.verify_server_hostname")
	if (err != nil) != slices.Contains(unsupported, s.field.path) {
		s.Fatalf("the sample gives the error %v", err)
	}
	if s.meant != nil && sameEffect(s.meant, s.without) {
		s.Fatal("the sample has no effect")
	}
	s.wrongTypes()
	s.voidValues()
	// Names and places are judged after parsing, so these many cases need only one format. The keys take turns.
	if isOdd := len(s.field.path)%2 == 1; isOdd == (s.format == "hcl") {
		s.misspellings()
		s.wrongPlaces()
		s.lateBraces()
		s.emptiedLater()
		s.reloadWithout()
	}
}

// refusedOrObeyed fails if the agent starts with the document, and does something else than what was meant.
func (s *slips) refusedOrObeyed(document map[string]any) {
	s.Helper()
	if c, err := s.load(document); err == nil && !sameEffect(c, s.meant) {
		s.Errorf("the agent starts without the protection:\n%s\nfaults %q, warnings %q", s.text(document), c.Faults, c.Warnings)
	}
}

func (s *slips) wrongTypes() {
	right := s.sample.value
	wrong := []any{[]any{right}, map[string]any{"value": right}}
	switch v := right.(type) {
	case bool:
		wrong = append(wrong, fmt.Sprint(v), map[bool]string{true: "yes", false: "no"}[v], map[bool]int{true: 1}[v])
	case int, float64:
		wrong = append(wrong, fmt.Sprint(v), true)
	case []any:
		wrong = append(wrong, v[0], true, []any{1})
	case map[string]any:
		wrong = []any{[]any{right}, "X-Frame-Options: DENY", map[string]any{"X-Frame-Options": []any{"DENY"}}}
	}
	if s.field.kind == kindDuration || s.field.kind == kindSecret {
		wrong = append(wrong, 1, true)
	}
	for _, value := range wrong {
		s.refusedOrObeyed(s.withValue(value))
	}
	for block := s.field.parent; block.parent != nil; block = block.parent {
		document := s.withValue(right)
		holder(document, block.path)[block.name()] = true
		s.refusedOrObeyed(document)
	}
}

func (s *slips) voidValues() {
	for _, value := range s.sample.void {
		s.refusedOrObeyed(s.withValue(value))
	}
	// In a file of Consul, an empty value asks for nothing. It must not be read as anything else without a warning.
	for _, value := range []any{nil, "", []any{}} {
		c, err := s.load(s.withValue(value))
		switch {
		case err != nil, value == nil && s.format == "hcl":
		case s.field.lictorOnly:
			s.Errorf("the agent starts with %#v", value)
		case !sameEffect(c, s.without) && len(c.Warnings)+len(c.Faults) == 0:
			s.Errorf("%#v is not the same as no value", value)
		}
	}
	if _, isList := s.sample.value.([]any); !isList {
		return
	}
	for _, item := range []any{nil, "", " "} {
		if c, err := s.load(s.withValue([]any{item})); err == nil && sameEffect(c, s.without) {
			s.Errorf("a list with %#v restricts nothing", item)
		}
	}
}

// misspellings changes the name of the key, and of each block around it.
func (s *slips) misspellings() {
	for f := s.field; f.parent != nil; f = f.parent {
		name, half := f.name(), len(f.name())/2
		for _, wrong := range []string{
			name[:half] + name[half+1:],
			name[:half-1] + name[half:half+1] + name[half-1:half] + name[half+1:],
			name + "s",
			name + "_config",
			strings.ReplaceAll(name, "_", "-"),
			name[strings.IndexByte(name, '_')+1:],
		} {
			// The last word alone, such as "ttl" for token_ttl, could mean anything.
			saysTooLittle := strings.HasSuffix(name, "_"+wrong) && !strings.Contains(wrong, "_")
			if f.parent.children[wrong] != nil || saysTooLittle {
				continue
			}
			document := s.withValue(s.sample.value)
			block := holder(document, f.path)
			block[wrong] = block[name]
			delete(block, name)
			s.refusedOrObeyed(document)
		}
	}
}

// wrongPlaces moves the key, and each block around it, as a wrong brace or a wrong line does.
func (s *slips) wrongPlaces() {
	if s.field.parent.parent != nil {
		document := s.withoutKey()
		document[s.field.path] = s.sample.value
		s.refusedOrObeyed(document)
	}
	for f := s.field; f.parent != nil; f = f.parent {
		for _, place := range s.placesNear(f) {
			document := s.withValue(s.sample.value)
			value := holder(document, f.path)[f.name()]
			delete(holder(document, f.path), f.name())
			holder(document, strings.TrimPrefix(place.path+"."+f.name(), "."))[f.name()] = value
			s.refusedOrObeyed(document)
		}
	}
}

// lateBraces moves the key, with the blocks around it, into blocks whose keys the schema does not know or does not judge.
func (s *slips) lateBraces() {
	if s.field.quiet { // "segment" and "partition" are common in metadata and in config entries
		return
	}
	top, _, _ := strings.Cut(s.field.path, ".")
	value := settings{s.field.path: s.sample.value}.document()[top]
	_, isText := value.(string)
	for _, place := range []string{"node_meta", "service.meta", "service.connect", "reporting", "retry_join_ec2"} {
		document := s.withoutKey()
		holder(document, place+"."+top)[top] = value
		if mayBeMetadata := isText && strings.HasSuffix(place, "meta"); mayBeMetadata {
			s.refusedOrNamed(document, place+"."+top)
		} else {
			s.refusedOrObeyed(document)
		}
	}
}

// emptiedLater gives the key an empty value in a later source, as a template with an unset variable does.
func (s *slips) emptiedLater() {
	var empty any
	switch s.sample.value.(type) {
	case string:
		empty = ""
	case []any:
		empty = []any{}
	default:
		return
	}
	c, err := s.load(s.withValue(s.sample.value), settings{s.field.path: empty}.document())
	if err == nil && !sameEffect(c, s.meant) && !strings.Contains(fmt.Sprint(c.Warnings), "removes the value") {
		s.Errorf("a later source removes the protection, with the warnings %q", c.Warnings)
	}
}

// refusedOrNamed fails if the agent starts with the document, and no warning has the text.
func (s *slips) refusedOrNamed(document map[string]any, text string) {
	s.Helper()
	if c, err := s.load(document); err == nil && !strings.Contains(fmt.Sprint(c.Warnings), text) {
		s.Errorf("the agent starts without the protection:\n%s\nno warning has %q: %q", s.text(document), text, c.Warnings)
	}
}

// placesNear returns the blocks around f, some beside it, and some unrelated ones. It leaves out those that have a key
// of the same name, which is another setting.
func (s *slips) placesNear(f *field) []*field {
	places := []*field{schema().lookup("telemetry"), schema().lookup("tls.grpc")}
	setElsewhere := s.sample.needs["tls.defaults."+f.name()] != nil // then the key is only a fault of the definition
	if f.hasDistinctiveName() && !f.isBlock() && !f.quiet && !setElsewhere {
		places = append(places, schema().lookup("service"), schema().lookup("watches"))
	}
	for block := f.parent; block != nil; block = block.parent {
		places = append(places, block)
	}
	for _, sibling := range f.parent.children {
		if sibling.isBlock() && f.parent.parent != nil {
			places = append(places, sibling)
		}
	}
	return slices.DeleteFunc(places, func(place *field) bool {
		return place.children[f.name()] != nil || isBelow(place.path, []string{f.path})
	})
}

// reloadWithout checks the keys that need a restart, and those with the flag keep. TestReloadWithoutAProtection in package
// agent has all that a reload applies.
func (s *slips) reloadWithout() {
	if s.meant == nil || s.without == nil {
		return
	}
	s.tried++
	c, changed, restart, err := Reloaded(s.meant, s.without)
	now := s.field
	for _, key := range slices.Concat(oldKeys, legacyTLS) {
		if key.old == s.field.path {
			now = schema().lookup(key.replacement)
		}
	}
	switch {
	case err != nil:
	case !now.reload:
		if !sameEffect(c, s.meant) || len(restart) == 0 {
			s.Errorf("a reload without the key has changed %q, and wants a restart for %q", changed, restart)
		}
	case now.guardRemoval && !strings.HasPrefix(now.path, "tls.defaults.ca_"): // without any CA, the agent's TLS change objects
		if lines := Weakened(s.meant, c, changed); !strings.Contains(fmt.Sprint(lines), s.field.path) {
			s.Errorf("a reload without the key lowers security in these ways: %q", lines)
		}
	}
}

func (s *slips) withValue(value any) map[string]any {
	return s.sample.needs.and(settings{s.field.path: value}).document()
}

// withoutKey returns the sample without the key. The blocks around the key stay.
func (s *slips) withoutKey() map[string]any {
	document := s.withValue(nil)
	delete(holder(document, s.field.path), s.field.name())
	return document
}

func (s *slips) load(documents ...map[string]any) (*Config, error) {
	s.tried++
	texts := []string{fmt.Sprintf("data_dir = %q", s.dir)}
	for _, document := range documents {
		texts = append(texts, s.text(document))
	}
	return load(Flags{HCL: texts}, testEnv()) // -hcl takes JSON, too
}

func (s *slips) text(document map[string]any) string {
	if s.format == "hcl" {
		return hclBody(document)
	}
	text, err := json.Marshal(document)
	if err != nil {
		s.Fatal(err)
	}
	return string(text)
}

func (s settings) document() map[string]any {
	document := map[string]any{}
	for path, value := range s {
		holder(document, path)[path[strings.LastIndexByte(path, '.')+1:]] = value
	}
	return document
}

// holder returns the object in which the key at path stands, and adds it if it is missing.
func holder(document map[string]any, path string) map[string]any {
	parts := strings.Split(strings.Replace(path, "audit.sink.", "audit.sink.file.", 1), ".")
	for _, part := range parts[:len(parts)-1] {
		if document[part] == nil {
			document[part] = map[string]any{}
		}
		document = document[part].(map[string]any)
	}
	return document
}

func hclBody(object map[string]any) string {
	var text strings.Builder
	for _, key := range slices.Sorted(maps.Keys(object)) {
		if block, ok := object[key].(map[string]any); ok {
			fmt.Fprintf(&text, "%q {\n%s}\n", key, hclBody(block))
		} else {
			fmt.Fprintf(&text, "%q = %s\n", key, hclValue(object[key]))
		}
	}
	return text.String()
}

func hclValue(value any) string {
	switch v := value.(type) {
	case nil:
		return "null"
	case map[string]any:
		return "{\n" + hclBody(v) + "}"
	case []any:
		items := make([]string, len(v))
		for i, item := range v {
			items[i] = hclValue(item)
		}
		return "[" + strings.Join(items, ", ") + "]"
	case string:
		if strings.Contains(v, "${") { // HCL would not undo the escapes inside of the braces
			return "<<EOF\n" + v + "\nEOF\n"
		}
	}
	return fmt.Sprintf("%#v", value)
}

// sameEffect reports whether an agent does the same with a and with b.
func sameEffect(a, b *Config) bool {
	if a == nil || b == nil {
		return false
	}
	effect := func(c Config) Config {
		c.settings, c.builder, c.faults, c.Faults, c.Warnings, c.Unprotected = nil, nil, nil, nil, nil, nil
		c.HTTP.BlockEndpoints = append([]string{}, c.HTTP.BlockEndpoints...) // nil is the same as empty
		return c
	}
	return reflect.DeepEqual(effect(*a), effect(*b))
}

// A reload that does not lose a protection needs no permission.
func TestReloadsThatWeakenNothing(t *testing.T) {
	dir := t.TempDir()
	read := func(text string) *Config {
		c, err := loadText(t, "a.hcl", text, "-server", "-data-dir", dir)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for _, row := range [][2]string{
		{`tls { https { ca_file = "a" verify_incoming = true } }`, `ca_file = "a" verify_incoming_https = true`},
		{`addresses { http = "0.0.0.0" }`, ``},
		{`ports { http = 8080 }`, ``},
		{`discard_check_output = false`, ``},
		{`discard_check_output = true`, `discard_check_output = false`},
		{`encrypt_rotate_interval = "0s"`, ``},
		{`tls { internal_rpc { ca_file = "a" verify_outgoing = true } }`, `ca_file = "a" verify_outgoing = true`},
		{`tls { internal_rpc { ca_file = "a" verify_outgoing = true } }`, `tls { internal_rpc { ca_path = "b" verify_outgoing = true } }`},
		{`backup { s3 { bucket = "b" endpoint = "https://s3.example.com" } }`, `backup { path = "/b" }`},
		{`backup { s3 { bucket = "b" kms_key_id = "k" server_side_encryption = "aws:kms" } }`, `backup { s3 { bucket = "b" kms_key_id = "k" } }`},
		{`backup { s3 { bucket = "b" server_side_encryption = "AES256" } }`, `backup { s3 { bucket = "b" kms_key_id = "k" } }`},
	} {
		old := read(row[0])
		c, changed, _, err := Reloaded(old, read(row[1]))
		if err != nil {
			t.Fatal(err)
		}
		if lines := Weakened(old, c, changed); len(lines) > 0 {
			t.Errorf("from %q to %q: %q", row[0], row[1], lines)
		}
	}
}

// A number from 600 to 777 cannot come from permissions that a parser has read as octal, so its digits are meant.
func TestFileModeAsANumber(t *testing.T) {
	for text, want := range map[string]string{"770": "770", "600": "600", "0660": "", "0777": "", "432": ""} {
		c, err := loadText(t, "a.hcl", "unix_sockets { mode = "+text+" }", "-data-dir", t.TempDir())
		switch {
		case want == "" && err == nil:
			t.Errorf("the mode %s is accepted", text)
		case want == "":
		case err != nil:
			t.Errorf("the mode %s: %v", text, err)
		case c.builder.str("unix_sockets.mode") != want:
			t.Errorf("the mode %s is read as %s", text, c.builder.str("unix_sockets.mode"))
		}
	}
}

// Consul starts with these files, too. One setting cancels another, and a warning must say so.
func TestCancelledProtections(t *testing.T) {
	const sink = `audit { enabled = true sink "a" { path = "/a" %s } }`
	for _, row := range []struct{ first, second, want string }{
		{`tls_min_version = "tls13"`, `tls { defaults { tls_min_version = "TLSv1_2" } }`, `"tls_min_version" is ignored`},
		{`tls_min_version = "tls13"`, `tls { defaults { tls_min_version = "TLSv1_3" } }`, ""},
		{`ca_file = "a"`, `tls { defaults { ca_file = "" } }`, `"ca_file" is ignored`},
		{`ca_file = ""`, `tls { defaults { ca_file = "a" } }`, ""},
		{`tls_min_version = "tls13"`, `tls { https { tls_min_version = "" } }`, "is empty, which means TLSv1_2"},
		{fmt.Sprintf(sink, `delivery_guarantee = "enforced"`), fmt.Sprintf(sink, ""), `removes the value of "audit.sink.delivery_guarantee"`},
		{`addresses { http = "127.0.0.1" }`, `addresses { dns = "" }`, ""},
	} {
		c, err := loadText(t, "a.hcl", row.first, "-hcl", row.second)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(fmt.Sprint(c.Warnings), row.want) || row.want == "" && len(c.Warnings) > 0 {
			t.Errorf("%q: got the warnings %q, want %q", row, c.Warnings, row.want)
		}
	}
}

// As in Consul, ca_file takes precedence over ca_path, even if it is inherited. HTTPS would then accept the certificate of any agent.
func TestInheritedCAFileHidesCAPath(t *testing.T) {
	dir := t.TempDir()
	read := func(https string) *Config {
		c, err := loadText(t, "a.hcl", `ca_file = "agents" tls { https { verify_incoming = true `+https+` } }`, "-data-dir", dir)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	old := read(`ca_file = "operators"`)
	for https, want := range map[string]int{`ca_path = "operators"`: 1, `ca_path = "operators" ca_file = ""`: 0} {
		next := read(https)
		c, changed, _, err := Reloaded(old, next)
		if err != nil {
			t.Fatal(err)
		}
		if lines := Weakened(old, c, changed); len(lines) != want || len(next.Unprotected) != want {
			t.Errorf("%s: a reload says %q, and validate says %q", https, lines, next.Unprotected)
		}
	}
}

// TestSlipsInProtections has each key in a few blocks. This test has the other blocks, and the files that must keep working.
func TestStrays(t *testing.T) {
	t.Parallel()
	const refused, warned, accepted = "refused", "warned", "accepted"
	const encrypt, acl = `encrypt = "` + gossipKey + `"`, `acl { enabled = true }`
	for want, texts := range map[string][]string{
		refused: {
			`node_meta { ` + encrypt + ` }`,
			`http_config { response_headers { ` + encrypt + ` } }`,
			`tagged_addresses { rpc_auth_key = "a" }`,
			`dns_config { service_ttl { Verify_Incoming = true } }`,
			`connect { ca_config { verify_incoming = true } }`,
			`config_entries { bootstrap = [{ kind = "mesh" ` + acl + ` }] }`,
			`ui_config { metrics_proxy { enabled = false } }`,
			`service "a" { ` + acl + ` }`,
			`service { name = "a" addresses { http = "127.0.0.1" } }`,
			`acl { tokens { agent = "a" } } service { name = "a" ` + acl + ` }`,
			`audit { enabled = false sink "a" { verify_incoming = true } }`,
			`auto_config { authorization { static { claim_mappings { bound_issuer = "us" } } } }`,
		},
		warned: {
			`node_meta { bind_addr = "10.1.2.3" }`,
			`verify_incoming = false node_meta { verify_incoming = true }`,
			`service { name = "a" proxy { config { bind_addr = "10.1.2.3" } } }`,
		},
		accepted: {
			`node_meta { encrypt = "true" verify_incoming = "true" acl = "on" backup = "daily" segment = "a" partition = "b" }`,
			`bind_addr = "10.1.2.3" node_meta { bind_addr = "10.1.2.3" }`,
			`connect { ca_provider = "vault" ca_config { ca_file = "a" cert_file = "b" key_file = "c" } }`,
			`config_entries { bootstrap { tls { enabled = true tls_min_version = "TLSv1_3" } services { ca_file = "a" } } }`,
			`snapshot_agent { ca_file = "a" }`,
			`reporting { license { enabled = false } }`,
			`ui_config { quantum { enabled = true } }`,
			`tls { grpc { verify_incoming = true } }`,
		},
	} {
		for _, text := range texts {
			c, err := loadText(t, "a.hcl", text)
			got, said := refused, fmt.Sprint(err)
			if err == nil {
				got, said = warned, fmt.Sprint(c.Warnings)
			}
			if !strings.Contains(said, "closing brace") {
				got = accepted
			}
			if got != want || (err != nil) != (want == refused) || strings.Contains(said, gossipKey) {
				t.Errorf("%s must be %s: %s", text, want, said)
			}
		}
	}
}
