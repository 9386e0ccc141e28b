package security

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/gossip"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

const maxRelayFactor = 5

var keyringCommand = &cli.Command{
	Name:    "keyring",
	Summary: "List and change the cluster's gossip keys",
	Example: "keyring -rotate\nkeyring -list",
	About: "Lists, installs, uses and removes gossip encryption keys in the WAN pool and the LAN pools of all datacenters. To change " +
		"the key, use -rotate. It creates a new key, distributes it to every agent, and removes the old key once all agents use the new " +
		"one. To do this manually, -install the new key, -use it, and -remove the old key. Wait until each step has reached every " +
		"member before you start the next.\n" +
		"Lists identify each key by its fingerprint, as logs and encryption status do.\n" +
		"Arguments are visible in the process list. Pass @FILE to read a key from a file, or - to read it from standard input.",
	Details: "The exit status of -rotate is 2 if it is still waiting for some agents.",
	Reaches: cli.AnAgent,
	Takes:   cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &keyringOptions{}
		fs.StringVar(&o.install, "install", "", "Install this `key` on all members. They can then decrypt with it.")
		fs.StringVar(&o.use, "use", "", "Encrypt with this `key`, which must be installed on all members.")
		fs.StringVar(&o.remove, "remove", "", "Remove this `key` from all members. It must not be the one in use.")
		fs.BoolVar(&o.rotate, "rotate", false, "Rotate the gossip key in all datacenters.")
		fs.BoolVar(&o.list, "list", false, "List all keys and how many members hold each.")
		fs.BoolVar(&o.listPrimary, "list-primary", false, "List the keys in use and how many members use each.")
		fs.BoolVar(&o.showKeys, "show-keys", cli.AsConsul,
			"Show the keys themselves. Anyone who has a key can join the cluster. Only with -list and -list-primary.")
		fs.BoolVar(&o.fingerprints, "fingerprints", false,
			"With -show-keys, show each key's fingerprint after the key. Only with -list and -list-primary.")
		fs.IntVar(&o.relay, "relay-factor", 0,
			fmt.Sprintf("Also relay responses through this `number` of other members, 0 to %d.", maxRelayFactor))
		fs.BoolVar(&o.localOnly, "local-only", false,
			"List only the LAN pool of the agent's datacenter, without contacting other datacenters. Only with -list and -list-primary.")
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

// noKeys is the message for a cluster without gossip keys. It recommends "lictor secure", and not the setting encrypt,
// because an agent with a key cannot gossip with an agent without one.
const noKeys = "gossip is not encrypted, so there are no keys (encryption not enabled)\nTo encrypt the whole cluster: %s secure"

// keyringWrite is an operation that changes the keyring, with its progress message and the value of its flag.
type keyringWrite struct{ operation, progress, key string }

func (o *keyringOptions) run(in *cli.Invocation) int {
	actions := 0 // an empty flag is no action, as in Consul
	for _, isGiven := range []bool{o.install != "", o.use != "", o.remove != "", o.rotate, o.list, o.listPrimary} {
		if isGiven {
			actions++
		}
	}
	switch {
	case actions == 0 && slices.ContainsFunc([]string{"install", "use", "remove"}, in.Given):
		return in.Fail("Error reading the key: it is empty")
	case actions == 0:
		return in.Misuse("Specify one of -rotate, -list, -list-primary, -install, -use or -remove")
	case actions > 1:
		return in.Fail("Only a single action is allowed")
	case len(in.Args) > 0:
		return in.Misuse("%s", cli.TooMany("0", in.Args))
	case o.relay < 0 || o.relay > maxRelayFactor:
		return in.Fail("Error parsing relay factor: Relay factor must be in range: [0, %d]", maxRelayFactor)
	case o.fingerprints && !o.list && !o.listPrimary:
		return in.Fail("Error: fingerprints can only be set for list requests")
	case in.Given("show-keys") && !o.list && !o.listPrimary:
		return in.Fail("Error: show-keys can only be set for list requests")
	case o.localOnly && !o.list && !o.listPrimary:
		return in.Fail("Error: local-only can only be set for list requests")
	}
	if o.rotate {
		return rotateKeys(in)
	}
	req := &wire.KeyringRequest{Operation: wire.KeyringList, RelayFactor: uint8(o.relay), LocalOnly: o.localOnly}
	progress := "==> Gathering installed encryption keys..."
	if o.listPrimary {
		progress = "==> Gathering installed primary encryption keys..."
	}
	// At most one of these three flags has a key. It replaces the list request with a change.
	for flagName, w := range map[string]keyringWrite{
		"install": {wire.KeyringInstall, "==> Installing new gossip encryption key...", o.install},
		"use":     {wire.KeyringUse, "==> Changing primary gossip encryption key...", o.use},
		"remove":  {wire.KeyringRemove, "==> Removing gossip encryption key...", o.remove},
	} {
		if w.key == "" {
			continue
		}
		key, err := cli.SecretArgument(in, w.key)
		if err != nil {
			return in.Fail("Error reading the key for -%s: %s", flagName, err)
		}
		req.Operation, req.Key, progress = w.operation, key, w.progress
	}

	c := in.Agent()
	if h, ok := c.(*cli.HTTPClient); ok && h.Err != nil { // fail before the progress message is printed
		return in.Fail("%s", h.Err)
	}
	in.UI.Output(progress)
	responses, err := c.Keyring(in.Ctx, req)
	if noMemberHasKey(responses, err) {
		return in.Fail("error: "+noKeys, cli.Program)
	}
	// Print the list even if err says that some members have not answered.
	if req.Operation == wire.KeyringList && len(responses) > 0 {
		in.UI.Output("")
		in.UI.Output(o.format(responses))
	}
	if err != nil {
		return in.Fail("error: %s", strings.TrimRight(err.Error(), "\n"))
	}
	if _, overHTTP := c.(*cli.HTTPClient); overHTTP && req.Operation != wire.KeyringList {
		// Over HTTP, the answer to a change does not name the agents that have missed it, but the answer to a list does.
		responses, _ = c.Keyring(in.Ctx, &wire.KeyringRequest{Operation: wire.KeyringList}) // ignore errors: the change has succeeded
	}
	var away []wire.AwayAgent
	for _, r := range responses {
		away = append(away, r.Away...)
	}
	missesKey.warn(in, away)
	return 0
}

// rotateKeys changes the gossip key of all datacenters.
func rotateKeys(in *cli.Invocation) int {
	var rotation trust.KeyRotation
	_, err := in.API().Raw().Write("/v1/operator/keyring/rotate", nil, &rotation, nil)
	if noMemberHasKey(nil, err) {
		return in.Fail("Error rotating the gossip key: "+noKeys, cli.Program)
	}
	if err != nil {
		return in.Fail("Error rotating the gossip key: %s", in.Reason(err))
	}
	missesKey.warn(in, rotation.Away)
	if !rotation.Done {
		in.UI.Error(cli.EscapeText(pendingRotationText(&rotation, "All agents can still communicate in the meantime.")))
		return 2
	}
	return in.Printf("%d of %s %s the new gossip key %s. The old key was removed.",
		rotation.Agents, plural.Count(rotation.Agents, "agent"), plural.Pick(rotation.Agents, "uses", "use"), cli.Escape(rotation.Key))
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
			fmt.Fprintf(&b, "%s (LAN) [%s]:", cli.Escape(r.Datacenter), cli.Escape(r.Segment))
		default:
			fmt.Fprintf(&b, "%s (LAN):", cli.Escape(r.Datacenter))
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
			fmt.Fprintf(&b, "\n  %s [%d/%d]", cli.Escape(k), keys[k], r.NumNodes)
			if o.fingerprints {
				b.WriteString(" " + name)
			}
		}
		for _, node := range slices.Sorted(maps.Keys(r.Messages)) {
			fmt.Fprintf(&b, "\n  %s: %s", cli.Escape(node), cli.Escape(r.Messages[node]))
		}
		pools = append(pools, b.String())
	}
	return strings.Join(pools, "\n\n")
}
