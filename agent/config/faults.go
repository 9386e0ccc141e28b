package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// An agent that does not start is an outage, so most mistakes in its files are only faults: the
// agent logs an error, and runs without the setting or the definition. The validate command reports
// faults as errors.
//
// A mistake keeps an agent from starting only if something would be lost otherwise: a protection
// that the user relies on, data, or the identity that other agents know.

// problems collects errors, faults and warnings. They must not contain the value of a secret.
type problems struct {
	errs     []error
	faults   []string
	strict   bool // the validate command reads the files: faults are errors
	exact    bool // a command reads definitions to register them: unknown keys are errors
	warnings []string
	reported map[string]bool  // keys for warnOnce and errorOnce
	unread   bool             // a source could not be read, so other keys may seem to be missing
	outdated []string         // see Config.Outdated
	empty    []string         // the sources that contain nothing
	guesses  map[string]guess // for unknownKey, by the object and the key
	limits   [][2]string      // messages and hints about unknown keys that may be limits; see judgeLimits
	audit    []error          // mistakes that matter only if the audit log is on; see judgeAudit
}

// cannotRead adds an error about a source that could not be read.
func (p *problems) cannotRead(format string, args ...any) {
	p.unread = true
	p.errorf(format, args...)
}

func (p *problems) errorf(format string, args ...any) {
	p.errs = append(p.errs, fmt.Errorf(format, args...))
}

func (p *problems) warnf(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, args...))
}

// warnOnce adds a warning, but only one for each key.
func (p *problems) warnOnce(key, format string, args ...any) {
	if p.first("warning " + key) {
		p.warnf(format, args...)
	}
}

// errorOnce adds an error, but only one for each key.
func (p *problems) errorOnce(key, format string, args ...any) {
	if p.first("error " + key) {
		p.errorf(format, args...)
	}
}

// first reports whether it is called for the first time with this key.
func (p *problems) first(key string) bool {
	if p.reported == nil {
		p.reported = map[string]bool{}
	}
	seen := p.reported[key]
	p.reported[key] = true
	return !seen
}

// protecting are the keys that protect something. A key stands for all keys below it, and for the old
// keys that it replaces.
var protecting = strings.Fields(`
	acl audit authority auto_config auto_encrypt cache.entry_fetch_rate disable_keyring_file disable_kv_key_validation encrypt encrypt_allow_plaintext
	encrypt_rotate_interval encrypt_verify_incoming encrypt_verify_outgoing http_config.allow_write_http_from http_config.block_endpoints http_config.response_headers
	join_token_file limits.request_limits limits.rpc_rate partition rpc_auth_key segment segments serf_lan_allowed_cidrs serf_wan_allowed_cidrs tls unix_sockets`)

// vital are the other keys whose wrong values are errors.
var vital = strings.Fields(`
	addresses advertise_addr advertise_addr_wan bind_addr bootstrap bootstrap_expect client_addr data_dir datacenter domain node_id node_name ports primary_datacenter serf_lan serf_wan server
	check checks service services watches`)

func isVital(path string) bool {
	for _, l := range slices.Concat(oldKeys, legacyTLS) {
		if l.old == path {
			path = l.now
		}
	}
	return isBelow(path, protecting) || isBelow(path, vital)
}

// isBelow reports whether path is one of keys, or in one of them.
func isBelow(path string, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return path == key || strings.HasPrefix(path, key+".") })
}

// faultf adds a fault. The text says what the agent does instead.
func (p *problems) faultf(format string, args ...any) {
	p.faults = append(p.faults, fmt.Errorf(format, args...).Error())
}

// err returns all errors, and the faults if they count as errors.
func (p *problems) err() error {
	all := slices.Clip(p.errs)
	if p.strict {
		for _, fault := range p.faults {
			all = append(all, errors.New(fault))
		}
	}
	return errors.Join(all...)
}

// wrongf adds an error about the value of the key f, or a fault if the agent can use the default.
func (p *problems) wrongf(f *field, format string, args ...any) {
	if isVital(f.path) {
		p.errorf(format, args...)
	} else {
		p.faultf(format+"; the agent uses the default", args...)
	}
}

// wrongItem is like wrongf for one item of a list or a map.
func (p *problems) wrongItem(f *field, format string, args ...any) {
	if isVital(f.path) {
		p.errorf(format, args...)
	} else {
		p.faultf(format+"; the agent runs without it", args...)
	}
}

// leaveOut turns the errors from number first on into faults: they are all about one definition,
// and the agent runs without it. It reports whether there are any.
func (p *problems) leaveOut(first int) bool {
	wrong := slices.Clone(p.errs[first:])
	p.errs = p.errs[:first]
	for _, err := range wrong {
		p.faultf("%w; the agent runs without this definition", err)
	}
	return len(wrong) > 0
}

// disable turns the errors from number first on into faults of the health check n. The check stays, because its
// service would count as healthy without it.
func (p *problems) disable(n *treeNode, first int) {
	for _, err := range p.errs[first:] {
		p.faultf("%w%s", err, staysCritical)
		n.fault = cmp.Or(n.fault, withoutPlace(err.Error()))
	}
	p.errs = p.errs[:first]
}

const staysCritical = "; the agent keeps the check critical"

// fault adds a fault about the value of key, and puts the default in its place.
func (b *builder) fault(key, format string, args ...any) {
	at, instead := b.keyAt(key), "runs without it"
	if def := b.defaults.get(key); def != nil {
		instead = "uses " + def.text()
		b.tree.put(key, clone(def))
	} else {
		b.tree.drop(key)
	}
	b.faultf("%s %s; the agent %s", at, fmt.Sprintf(format, args...), instead)
}

// each calls use for each item of the list at key. It leaves out the items for which use returns
// an error.
func (b *builder) each(key string, use func(item *treeNode) error) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	var valid []*treeNode
	for i, item := range n.list {
		if err := use(item); err != nil {
			b.faultf("%s: %w; the agent runs without it", n.itemAt(key, i), err)
		} else {
			valid = append(valid, item)
		}
	}
	n.list = valid
}

// itemAt is like builder.keyAt, for item i of the list at key. Messages name an item by its number, not
// by its text, because a secret can stand where an address belongs.
func (n *treeNode) itemAt(key string, i int) string {
	return fmt.Sprintf("%s: key \"%s[%d]\"", n.list[i].place, key, n.list[i].index)
}

// pairs is like each, for the pairs of the map at key.
func (b *builder) pairs(key string, use func(name, value string) error) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	for _, name := range n.keys {
		if err := use(name, n.obj[name].str); err != nil {
			b.faultf("%s: %w; the agent runs without it", b.keyAt(key), err)
			n.remove(name)
		}
	}
}

// newFaults returns an error if c has faults that old does not have. A reload refuses them, because
// the running agent still has what the files had before.
func (c *Config) newFaults(old *Config) error {
	text := func(fault string) string { return withoutPlace(refusal(fault).Error()) } // the line may have moved
	known := map[string]bool{}
	for _, f := range old.Faults {
		known[text(f)] = true
	}
	var added []error
	for _, f := range c.Faults {
		if !known[text(f)] {
			added = append(added, refusal(f))
		}
	}
	return errors.Join(added...)
}

// withoutPlace returns a message without the file and the line with which it begins.
func withoutPlace(message string) string {
	_, text, _ := strings.Cut(message, ": ")
	return text
}

// refusal returns a fault as an error, without what an agent that starts does instead.
func refusal(fault string) error {
	wrong, _, _ := strings.Cut(fault, "; the agent ")
	return errors.New(wrong)
}
