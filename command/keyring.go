package command

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"lictor/agent/httpapi"
	"lictor/gossip"
	"lictor/plural"
	"lictor/rpc/wire"
)

const maxRelayFactor = 5

var keyringCommand = &command{
	name:     "keyring",
	synopsis: "List and change the gossip keys of the cluster",
	example:  "keyring -rotate\nkeyring -list",
	about: "Lists, installs, uses and removes the keys that gossip is encrypted with, in the WAN pool and the LAN pools of all datacenters. " +
		"To change the key, use -rotate. It makes a new one, gives it to every agent, and removes the old one when all use the new one. " +
		"By hand, that is -install of the new key, -use of it, and -remove of the old one; each step only once the one before it has reached every member.\n" +
		"Lists name each key by its fingerprint, as logs and encryption status do.\n" +
		"Arguments are visible in the process list. Give a key as @FILE to have it read from a file, or as - to have it read from the standard input.",
	reaches: anAgent,
	takes:   anyNumber,
	define: func(fs *flag.FlagSet) action {
		o := &keyringOptions{}
		fs.StringVar(&o.install, "install", "", "Install this `key` on all members. They can then decrypt with it.")
		fs.StringVar(&o.use, "use", "", "Encrypt with this `key`, which must be installed on all members.")
		fs.StringVar(&o.remove, "remove", "", "Remove this `key` from all members. It must not be the one in use.")
		fs.BoolVar(&o.rotate, "rotate", false, "Change the gossip key of all datacenters.")
		fs.BoolVar(&o.list, "list", false, "List all keys and how many members hold each.")
		fs.BoolVar(&o.listPrimary, "list-primary", false, "List the keys in use and how many members use each.")
		fs.BoolVar(&o.showKeys, "show-keys", asConsul, "Show the keys themselves. Whoever reads one can join the cluster. Only with -list and -list-primary.")
		fs.BoolVar(&o.fingerprints, "fingerprints", false, "Show the fingerprint of each key behind it, if -show-keys shows the keys. Only with -list and -list-primary.")
		fs.IntVar(&o.relay, "relay-factor", 0, fmt.Sprintf("Have answers sent through this `number` of other members too, 0 to %d.", maxRelayFactor))
		fs.BoolVar(&o.localOnly, "local-only", false, "List without asking other datacenters. Only with -list and -list-primary.")
		return o.run
	},
}

type keyringOptions struct {
	install, use, remove         string
	rotate                       bool
	list, listPrimary, localOnly bool
	showKeys, fingerprints       bool
	relay                        int
}

// noKeys is the message for a cluster without gossip keys. It names lictor secure, and not the setting encrypt:
// agents with a key and agents without one do not understand each other.
const noKeys = "gossip is not encrypted, so there are no keys (encryption not enabled)\nTo encrypt the whole cluster: %s secure"

// keyringWrite is one operation that changes keys: its flag's value and what is
// printed before it.
type keyringWrite struct{ operation, progress, key string }

func (o *keyringOptions) run(in *invocation) int {
	actions := 0
	for _, on := range []bool{in.given("install"), in.given("use"), in.given("remove"), o.rotate, o.list, o.listPrimary} {
		if on {
			actions++
		}
	}
	switch {
	case actions == 0:
		return in.misuse("Give one of -rotate, -list, -list-primary, -install, -use and -remove")
	case actions > 1:
		return in.fail("Only a single action is allowed")
	case len(in.args) > 0:
		return in.misuse("%s", tooMany("0", in.args))
	case o.relay < 0 || o.relay > maxRelayFactor:
		return in.fail("Error parsing relay factor: Relay factor must be in range: [0, %d]", maxRelayFactor)
	case o.fingerprints && !o.list && !o.listPrimary:
		return in.fail("Error: fingerprints can only be set for list requests")
	case in.given("show-keys") && !o.list && !o.listPrimary:
		return in.fail("Error: show-keys can only be set for list requests")
	case o.localOnly && !o.list && !o.listPrimary:
		return in.fail("Error: local-only can only be set for list requests")
	}
	if o.rotate {
		return rotateKeys(in)
	}
	req := &wire.KeyringRequest{Operation: wire.KeyringList, RelayFactor: uint8(o.relay), LocalOnly: o.localOnly}
	progress := "==> Gathering installed encryption keys..."
	if o.listPrimary {
		progress = "==> Gathering installed primary encryption keys..."
	}
	for flagName, w := range map[string]keyringWrite{
		"install": {wire.KeyringInstall, "==> Installing new gossip encryption key...", o.install},
		"use":     {wire.KeyringUse, "==> Changing primary gossip encryption key...", o.use},
		"remove":  {wire.KeyringRemove, "==> Removing gossip encryption key...", o.remove},
	} {
		if !in.given(flagName) {
			continue
		}
		key, err := secretArgument(in, w.key)
		if w.key == "" {
			err = errors.New("it is empty")
		}
		if err != nil {
			return in.fail("Error reading the key for -%s: %s", flagName, err)
		}
		req.Operation, req.Key, progress = w.operation, key, w.progress
	}

	c := in.agent()
	if h, ok := c.(*httpClient); ok && h.err != nil { // before it says that something happens
		return in.fail("%s", h.err)
	}
	in.ui.Output(progress)
	responses, err := c.Keyring(in.ctx, req)
	hasKey := func(r *wire.KeyringResponse) bool { return len(r.Keys) > 0 }
	if isKind(err, errNotEncrypted) && !slices.ContainsFunc(responses, hasKey) && !someEncrypt(err) {
		return in.fail("error: "+noKeys, program)
	}
	if req.Operation == wire.KeyringList && len(responses) > 0 { // also where some have not answered
		in.ui.Output("")
		in.ui.Output(o.format(responses))
	}
	if err != nil {
		return in.fail("error: %s", strings.TrimRight(err.Error(), "\n"))
	}
	return 0
}

// partFailed matches how many nodes of a pool have failed, and how many there are.
var partFailed = regexp.MustCompile(`(\d+)/(\d+) nodes reported failure`)

// someEncrypt reports whether an error is about some nodes of a pool only. The others have a key.
func someEncrypt(err error) bool {
	return slices.ContainsFunc(partFailed.FindAllStringSubmatch(err.Error(), -1), func(m []string) bool { return m[1] != m[2] })
}

// rotateKeys changes the gossip key of all datacenters.
func rotateKeys(in *invocation) int {
	var done httpapi.KeyRotation
	_, err := in.api().Raw().Write("/v1/operator/keyring/rotate", nil, &done, nil)
	if isKind(err, errNotEncrypted) && !someEncrypt(err) {
		return in.fail("Error changing the gossip key: "+noKeys, program)
	}
	if err != nil {
		return in.fail("Error changing the gossip key: %s", in.reason(err))
	}
	if !done.Done {
		in.ui.Error(cleanText(rotationWaits(&done, "Every agent understands all others meanwhile.")))
		return 2
	}
	return in.printf("%d of %s %s the new gossip key %s. The old one is removed.", done.Agents, plural.Count(done.Agents, "agent"), plural.Pick(done.Agents, "uses", "use"), clean(done.Key))
}

// format lists the keys of each pool, in the order of the answer.
func (o *keyringOptions) format(responses []*wire.KeyringResponse) string {
	var pools []string
	for _, r := range responses {
		var b strings.Builder
		switch {
		case r.WAN:
			b.WriteString("WAN:")
		case r.Segment != "":
			fmt.Fprintf(&b, "%s (LAN) [%s]:", clean(r.Datacenter), clean(r.Segment))
		default:
			fmt.Fprintf(&b, "%s (LAN):", clean(r.Datacenter))
		}
		keys := r.Keys
		if o.listPrimary {
			keys = r.PrimaryKeys
		}
		for _, k := range slices.Sorted(maps.Keys(keys)) {
			name := gossip.KeyName(k)
			if !o.showKeys {
				fmt.Fprintf(&b, "\n  %s [%d/%d]", name, keys[k], r.NumNodes)
				continue
			}
			fmt.Fprintf(&b, "\n  %s [%d/%d]", clean(k), keys[k], r.NumNodes)
			if o.fingerprints {
				b.WriteString(" " + name)
			}
		}
		for _, node := range slices.Sorted(maps.Keys(r.Messages)) {
			fmt.Fprintf(&b, "\n  %s: %s", clean(node), clean(r.Messages[node]))
		}
		pools = append(pools, b.String())
	}
	return strings.Join(pools, "\n\n")
}
