package security

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"lictor/command/cli"
	"lictor/gossip"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A kit is a folder with the certificates, the gossip key and the configuration that each agent needs, for operators who
// encrypt their cluster by hand. The agents go through three postures: ready (they accept both plaintext and encryption),
// sending (they encrypt what they send), and strict (they refuse plaintext).

var encryptionKitCommand = &cli.Command{
	Name:    "encryption kit",
	Summary: "Write the files that each agent needs to encrypt its traffic",
	Example: "encryption kit ./kit",
	About: "Creates the folder DIR, which contains one folder for each agent in the running cluster, with the agent's certificate " +
		"and key, the CA certificate, and the configuration for each step from plaintext to strict. A README in DIR says where to " +
		"copy the files, and when.\n" +
		"The certificates are signed by the CA in the current folder. If gossip is already encrypted, the configuration contains " +
		"the current key; otherwise it contains a new one. DIR contains secrets: remove it when every agent has its files.",
	Args:    "DIR",
	Reaches: cli.AnAgent,
	Takes:   cli.Between(1, 1, "encryption kit takes the name of one new folder"),
	Define: func(fs *flag.FlagSet) cli.Action {
		k := &kit{}
		fs.StringVar(&k.domain, "domain", "consul", "`domain` of the agents.")
		fs.IntVar(&k.days, "days", tlsutil.DefaultCertDays,
			"The certificates are valid for this many `days`, but never longer than the CA.")
		fs.StringVar(&k.configDir, "path", "/etc/lictor.d", "Configuration `folder` on the agents' machines.")
		caFlags(fs, &k.caFile, &k.keyFile)
		return k.run
	},
}

// kit writes the files for all agents.
type kit struct {
	domain, configDir string
	days              int
	caFile, keyFile   string
	ca                *tlsutil.Pair
	lastCert          []byte // the certificate that was issued last
	gossipKey         string // base64
}

// kitSteps are the postures that the agents go through, in order.
var kitSteps = []tlsutil.Posture{tlsutil.Ready, tlsutil.Sending, tlsutil.Strict}

// kitConfig is the name of the configuration file on the machines. It sorts last, because agents read the files of a folder
// in the order of their names, and the last value of a setting wins.
const kitConfig = "zz-encryption.json"

func (k *kit) run(in *cli.Invocation) int {
	k.domain = strings.TrimSuffix(strings.ToLower(k.domain), ".")
	var err error
	if k.ca, err = readCA(in, strings.ReplaceAll(k.caFile, domainPlaceholder, k.domain),
		strings.ReplaceAll(k.keyFile, domainPlaceholder, k.domain)); err != nil {
		return in.Fail("%s", err)
	}
	c := in.Agent()
	status, err := c.Encryption(in.Ctx, wire.EncryptionRequest{})
	if err != nil {
		return in.Fail("Error listing the cluster's agents: %s", err)
	}
	agents := status.Rows
	if err := checkKitAgents(agents); err != nil {
		return in.Fail("%s", err)
	}
	if k.gossipKey, err = keyInUse(in.Ctx, c, agents); err != nil {
		return in.Fail("%s", err)
	}
	dir := in.Args[0]
	if err := cli.CheckFolderName(dir); err != nil {
		return in.Fail("%s", err)
	}
	if err := os.Mkdir(dir, 0o700); errors.Is(err, fs.ErrExist) {
		return in.Fail("%s already exists: specify a new folder", dir)
	} else if err != nil {
		return in.Fail("%s", err)
	}
	if err := k.write(dir, agents); err != nil {
		return in.Fail("%s", errors.Join(err, os.RemoveAll(dir)))
	}
	warnIfShortened(in, k.lastCert, k.ca)
	if conflict := k.conflictWithCAInUse(agents); conflict != "" {
		in.UI.Warn("==> WARNING: step 1 would split the cluster, because agents already verify certificates, and " + conflict +
			". Create the kit with the CA that the cluster uses (-ca and -key).")
	}
	return in.Printf("==> Saved the files for %s in %s. Read %s next.",
		plural.Count(len(agents), "agent"), dir, filepath.Join(dir, "README"))
}

// folderName matches the names that are safe as the name of a folder. Node names are untrusted, because each agent chooses its own.
var folderName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)

// checkKitAgents returns an error if the agents of a datacenter are unknown, or if a name is not safe as the name of a folder.
func checkKitAgents(rows []wire.EncryptionRow) error {
	for _, r := range rows {
		switch {
		case r.Node == "":
			return fmt.Errorf("the agents in datacenter %s are unknown: %s", cli.Escape(r.Datacenter), cli.Escape(r.Note))
		case !folderName.MatchString(r.Node) || !folderName.MatchString(r.Datacenter):
			return fmt.Errorf("the agent %.64q in datacenter %.64q has a name that cannot be used as a folder name", r.Node, r.Datacenter)
		}
	}
	return nil
}

// conflictWithCAInUse returns why agents with and without the files of the kit would refuse each other, or "" if no reason is known.
// Step 1 replaces both the certificate of an agent and the CAs that it trusts.
func (k *kit) conflictWithCAInUse(agents []wire.EncryptionRow) string {
	kitTrust, err := tlsutil.TrustIn(k.ca.Cert, k.ca.Cert)
	if err != nil { // cannot happen after this CA has signed the certificates
		return ""
	}
	verifiesPeers := func(a wire.EncryptionRow) bool { return a.RefusesRPC || tlsutil.ParsePosture(a.RPC) >= tlsutil.Sending }
	if !slices.ContainsFunc(agents, verifiesPeers) {
		return ""
	}
	isInKit := func(ca string) bool { return slices.Contains(kitTrust.CAs, ca) }
	for _, a := range agents {
		trustsKit := a.TrustsCA(kitTrust.Signer) // nil if unknown
		if verifiesPeers(a) && trustsKit != nil && !*trustsKit {
			return "agent " + a.Node + " trusts only another CA"
		}
		kitTrustsAgent := isInKit(a.CA) || slices.ContainsFunc(a.OlderCAs, isInKit)
		if a.CA != "" && !kitTrustsAgent {
			return "agent " + a.Node + " has a certificate from another CA"
		}
	}
	return ""
}

// keyInUse returns the gossip key that the agents encrypt with, or a new one if no agent has
// a key.
func keyInUse(ctx context.Context, c cli.AgentClient, agents []wire.EncryptionRow) (string, error) {
	fingerprint := ""
	for _, a := range agents {
		for _, f := range []string{a.Key, a.KeyWAN} {
			if f == "" {
				continue
			}
			if fingerprint != "" && f != fingerprint {
				return "",
					fmt.Errorf("the agents have different gossip keys (%s and %s): give them the same key first; see %s encryption status",
						fingerprint, f, cli.Program)
			}
			fingerprint = f
		}
	}
	if fingerprint == "" {
		return base64.StdEncoding.EncodeToString(gossip.NewKey()), nil
	}
	pools, err := c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList})
	// Agents without a key report an error, but the others still list theirs.
	if err != nil && !cli.IsKind(err, errNoKeyring) {
		return "", fmt.Errorf("Error reading the gossip key: %w", err)
	}
	for _, p := range pools {
		for key := range p.PrimaryKeys {
			// An agent that may not show a key lists its fingerprint in its place, which is of no use here.
			if gossip.KeyName(key) == fingerprint && key != fingerprint {
				return key, nil
			}
		}
	}
	if err != nil {
		return "", fmt.Errorf("only some agents have the gossip key %s, which the kit must contain, and this agent does not reveal "+
			"it: run this command on a server that has the key (see %s encryption status), "+
			"without -http-addr", fingerprint, cli.Program)
	}
	return "", fmt.Errorf("the agent does not reveal the gossip key %s: run this command on a server, as a user who can read its keys",
		fingerprint)
}

// write writes the folders of all agents and the README.
func (k *kit) write(dir string, agents []wire.EncryptionRow) error {
	for i := range agents {
		if err := k.writeAgent(filepath.Join(dir, agents[i].Datacenter, agents[i].Node), &agents[i]); err != nil {
			return fmt.Errorf("agent %s: %w", agents[i].Node, err)
		}
	}
	return tlsutil.SaveNew(filepath.Join(dir, "README"), []byte(k.readme()), tlsutil.KeyMode)
}

func (k *kit) writeAgent(dir string, a *wire.EncryptionRow) error {
	request := tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: a.Datacenter, Domain: k.domain, Node: a.Node, Days: k.days}
	if a.Server {
		request.Kind = tlsutil.RoleServer
	}
	pair, err := tlsutil.IssueCertificate(k.ca, request)
	if err != nil {
		return err
	}
	k.lastCert = pair.Cert
	certs := filepath.Join(dir, "tls")
	if err := os.MkdirAll(certs, 0o700); err != nil {
		return err
	}
	err = errors.Join(
		tlsutil.SaveNew(filepath.Join(certs, "ca.pem"), k.ca.Cert, tlsutil.CertMode),
		tlsutil.SavePair(filepath.Join(certs, "cert.pem"), filepath.Join(certs, "key.pem"), pair))
	for i, step := range kitSteps {
		b, encodeErr := json.MarshalIndent(k.settings(a, step), "", "  ")
		err = errors.Join(err, encodeErr,
			tlsutil.SaveNew(filepath.Join(dir, fmt.Sprintf("%d-%s.json", i+1, step)), append(b, '\n'), tlsutil.KeyMode))
	}
	return err
}

// settings returns an agent's configuration for one step. It never lowers the posture that the agent's gossip or RPC already has.
func (k *kit) settings(a *wire.EncryptionRow, step tlsutil.Posture) map[string]any {
	gossip, rpc := max(step, tlsutil.ParsePosture(a.Gossip)), max(step, tlsutil.ParsePosture(a.RPC))
	return map[string]any{
		"encrypt":                 k.gossipKey,
		"encrypt_verify_incoming": gossip >= tlsutil.Strict,
		"encrypt_verify_outgoing": gossip >= tlsutil.Sending,
		"ca_file":                 path.Join(k.configDir, "tls", "ca.pem"),
		"cert_file":               path.Join(k.configDir, "tls", "cert.pem"),
		"key_file":                path.Join(k.configDir, "tls", "key.pem"),
		"verify_incoming":         rpc >= tlsutil.Strict,
		"verify_outgoing":         rpc >= tlsutil.Sending,
		"verify_server_hostname":  rpc >= tlsutil.Sending,
	}
}

func (k *kit) readme() string {
	var b strings.Builder
	fmt.Fprintf(&b, `These folders are for the agents of the cluster: <datacenter>/<node name>.
They contain private keys and the gossip key. Copy them only over encrypted
connections, each folder only to its own machine, and remove them at the end.

There are three steps. Finish each step on ALL agents, servers and
clients, before you begin the next one.

`)
	for i, step := range kitSteps {
		fmt.Fprintf(&b, "Step %d, %s. On each agent's machine:\n", i+1, step)
		if i == 0 {
			fmt.Fprintf(&b, "  copy the tls folder to %s\n", path.Join(k.configDir, "tls"))
		}
		fmt.Fprintf(&b, "  copy %d-%s.json to %s\n", i+1, step, path.Join(k.configDir, kitConfig))
		fmt.Fprintf(&b, "  run: %s reload\n", cli.Program)
		if i < len(kitSteps)-1 {
			fmt.Fprintf(&b, "Then run \"%s encryption status\" until it says that the next step is safe.\n\n", cli.Program)
		} else {
			fmt.Fprintf(&b, "Then run \"%s encryption verify\". It proves that every agent refuses plaintext.\n\n", cli.Program)
		}
	}
	fmt.Fprintf(&b, `The files must be readable by the agent's user, and by nobody else.
If %s contains other files with the same settings, remove the settings there.
`, k.configDir)
	return b.String()
}
