package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lictor/internal/folder/fileowner"
)

// An agent that has joined a cluster with a token stores the settings that it got from the cluster in a membership file
// in its data directory. These settings override the defaults. The user's settings override the membership file, with
// two exceptions.
//
// First, if the cluster has decided on an encryption step with "lictor secure", the file has cluster_step. The agent then encrypts
// at least as much as the step requires, even if the user's files require less. Otherwise a restart with old files
// would cut the agent off.
//
// Second, if the user's certificate does not name the agent's role, or if a server's certificate is not from the cluster's CA,
// the file has cluster_certificate. The certificate from the cluster then replaces the user's certificate for internal RPC.

// MembershipFile returns the file in dataDir with the settings that an agent got from its
// cluster. If it exists, the agent is a member, unless the cluster has gone back to plaintext.
func MembershipFile(dataDir string) string { return filepath.Join(dataDir, "authority", "member.json") }

// membershipKeys are the only keys that a membership file may have. Otherwise, a user who can write to data_dir could
// enable script checks.
var membershipKeys = []string{
	"node_name", "datacenter", "domain", "encrypt", "encrypt_verify_incoming", "encrypt_verify_outgoing",
	"tls", "retry_join", "bootstrap_expect",
	"encrypt_allow_plaintext", stepKey, apiKey, certificateKey,
}

// accessFile is next to the membership file, and has the ACL settings that a client agent got from its servers. It may
// have only accessKeys.
const accessFile = "acl.json"

var accessKeys = []string{"acl", "primary_datacenter"}

// stepKey names the setting with the encryption step that the cluster has decided. Only a membership file may have it.
const stepKey = "cluster_step"

// apiKey is like stepKey, for what the cluster has decided about the HTTP API.
const apiKey = "cluster_api"

// certificateKey names the setting that is true if the cluster's certificate takes precedence for internal RPC. Only a membership
// file may have it.
const certificateKey = "cluster_certificate"

// membership has the parts of a membership file that are not simply merged into the settings.
type membership struct {
	file  string    // "" if the agent is not a member
	step  string    // the step that the cluster has decided; "" for none
	api   string    // the cluster's decision for the HTTP API; "" for none
	floor *treeNode // settings that the user's files must not lower; nil if there are none
	cert  *treeNode // replaces the user's certificate for internal RPC; nil if there is none
}

// readOwnFile reads a file that the agent writes itself, and that may have only allowedKeys. It returns nil if
// the file is missing or cannot be read. An unreadable file, or a key that is not allowed, adds an error to p.
func (p *problems) readOwnFile(path string, allowedKeys []string) *treeNode {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		err = withoutPath(err)
		dir := filepath.Dir(path)
		if advice := fileowner.FolderAdvice(filepath.Dir(dir), []string{filepath.Base(dir)}, os.Geteuid()); advice != "" {
			err = fmt.Errorf("%w. %s", err, advice)
		}
		p.cannotRead("open failed on %s: %w", path, err)
		return nil
	}
	src, err := parseJSON(path, data)
	if err != nil {
		p.cannotRead("%w", err)
		return nil
	}
	for _, key := range src.keys() {
		if !slices.Contains(allowedKeys, key) {
			p.errorf("%s: key %.128q is not allowed in this file, which the agent writes itself", src.at(key).place, key)
		}
	}
	return src
}

// checkMembershipReadable returns an error if dataDir may have a membership file, but the user cannot read it.
func checkMembershipReadable(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	if _, err := os.ReadFile(MembershipFile(dataDir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// mergeMembership merges the settings that this agent got from its cluster into root. It skips the settings that the user
// overrides, and adds an error if the user has set another datacenter or domain than the cluster has. It returns the cluster's
// decisions, for enforce. Without a membership file, it returns the zero value.
func (p *problems) mergeMembership(root, user *treeNode) (m membership) {
	dir := user.stringAt("data_dir")
	if dir == "" {
		return m
	}
	path := MembershipFile(dir)
	src := p.readOwnFile(path, membershipKeys)
	if src == nil {
		return m
	}
	if access := p.readOwnFile(filepath.Join(filepath.Dir(path), accessFile), accessKeys); access != nil {
		for _, key := range access.keys() {
			src.set(key, access.at(key))
		}
	}
	// The cluster's decisions are not in the schema, so take them out before the other keys are checked.
	m.step, m.api = src.stringAt(stepKey), src.stringAt(apiKey)
	replacesUserCert := src.isTrue(certificateKey)
	for _, key := range []string{stepKey, apiKey, certificateKey} {
		src.remove(key)
	}
	p.checkObject(schema(), src, "", warnOfNoEffect)
	p.judgeUnknown(src)
	p.checkSameCluster(user, src, path)
	if m.step != "" {
		m.floor = src.floor()
		// A user who has set a gossip key relies on the defaults of these two settings, which are true. During the first steps of
		// "lictor secure", the membership file may set them to false. That must not weaken this agent.
		if user.get("encrypt") != nil {
			src.drop("encrypt_verify_incoming")
			src.drop("encrypt_verify_outgoing")
		}
	}
	// If the file has a step but no certificate, the cluster went back to plaintext, and the agent is no member.
	backToPlaintext := m.step != "" && src.get("tls.defaults.cert_file") == nil
	if !backToPlaintext {
		m.file = path
	}
	// The paths are relative to the membership file, so that data_dir can be moved.
	for _, key := range []string{"ca_file", "cert_file", "key_file"} {
		if n := src.get("tls.defaults." + key); n != nil && !filepath.IsAbs(n.str) {
			n.str = filepath.Join(filepath.Dir(path), n.str)
		}
	}
	if cert := src.get("tls.defaults.cert_file"); cert != nil && replacesUserCert {
		m.cert = clone(cert)
	}
	src.dropOverridden(user)
	merge(schema(), root, src)
	return m
}

// checkSameCluster adds an error if the user has set another datacenter or domain than the membership file at path has.
func (p *problems) checkSameCluster(user, fromCluster *treeNode, path string) {
	for _, key := range []string{"datacenter", "domain"} {
		userValue, clusterValue := user.get(key), fromCluster.get(key)
		if userValue == nil || clusterValue == nil {
			continue
		}
		if !strings.EqualFold(strings.TrimSuffix(userValue.str, "."), strings.TrimSuffix(clusterValue.str, ".")) {
			p.errorf("%s: key %q is %.64q, but this agent is a member of a cluster whose %s is %.64q (%s); "+
				"remove the key, or give the agent another data_dir",
				userValue.place, key, userValue.str, key, clusterValue.str, path)
		}
	}
}

// floorKeys are the settings that an agent must not lower below the step of its cluster.
var floorKeys = []string{"encrypt_verify_incoming", "encrypt_verify_outgoing",
	"tls.internal_rpc.verify_incoming", "tls.internal_rpc.verify_outgoing", "tls.internal_rpc.verify_server_hostname"}

// floor returns the settings of floorKeys that are on.
func (n *treeNode) floor() *treeNode {
	enabled := newObject(n.place)
	for _, key := range floorKeys {
		if v := n.get(key); v != nil && v.boolean {
			enabled.put(key, clone(v))
		}
	}
	return enabled
}

// enforce applies the cluster's decisions over the user's settings in root. It puts the cluster's certificate in place, and
// turns on each setting of m.floor that the user has set to false, with a warning.
func (p *problems) enforce(root, user *treeNode, m membership) {
	p.replaceCertificate(root, user, m)
	if m.floor == nil {
		return
	}
	for _, key := range floorKeys {
		userValue := cmp.Or(user.get(key), user.get(strings.Replace(key, "internal_rpc", "defaults", 1)))
		userLowersFloor := m.floor.get(key) != nil && userValue != nil && !userValue.boolean
		if !userLowersFloor {
			continue
		}
		name := key[strings.LastIndexByte(key, '.')+1:]
		p.outdated = append(p.outdated, fmt.Sprintf("%s: set %s to true, or remove it", userValue.place, name))
		p.warnf("%s: key %q is false, but the cluster is at step %q (lictor secure), so the agent treats it as true; "+
			"set it to true, or remove it",
			userValue.place, name, m.step)
		root.put(key, clone(m.floor.get(key)))
	}
}

// replaceCertificate makes internal RPC use the certificate from the cluster, because the user's certificate does not
// name the agent's role or is from another CA. Other protocols keep the user's certificate, because programs may trust only its CA.
func (p *problems) replaceCertificate(root, user *treeNode, m membership) {
	if m.cert == nil {
		return
	}
	if userValue := cmp.Or(user.get("tls.internal_rpc.cert_file"), user.get("tls.defaults.cert_file")); userValue != nil {
		p.outdated = append(p.outdated, fmt.Sprintf(
			"%s: internal RPC uses the certificate from the cluster, because the one in cert_file names no role or is from another CA; "+
				"remove cert_file and key_file, or set them only in tls.https",
			userValue.place))
	}
	for _, key := range []string{"cert_file", "key_file"} { // the cluster's file has both the certificate and its private key
		root.put("tls.internal_rpc."+key, clone(m.cert))
	}
}

// dropOverridden removes from n the settings that the user overrides. merge would handle most of them, but it would
// concatenate lists, and mix settings that belong together, such as cert_file and key_file.
func (n *treeNode) dropOverridden(user *treeNode) {
	if user.get("retry_join") != nil {
		n.drop("retry_join")
	}
	if !user.isTrue("server") { // bootstrap_expect would be an error on a client agent
		n.drop("bootstrap_expect")
	}
	// A user who has set acl.enabled relies on the defaults of these keys, so the servers' values must not replace them.
	if user.get(aclEnabled) != nil {
		for _, key := range []string{"acl.down_policy", "acl.token_ttl", "acl.policy_ttl", "acl.role_ttl"} {
			n.drop(key)
		}
	}
	dropBothIfUserSetsOne := func(key, partner string) {
		if user.get(key) != nil || user.get(partner) != nil {
			n.drop(key)
			n.drop(partner)
		}
	}
	dropBothIfUserSetsOne("tls.defaults.ca_file", "tls.defaults.ca_path")
	dropBothIfUserSetsOne("tls.defaults.cert_file", "tls.defaults.key_file")
	for _, key := range []string{"verify_incoming", "verify_outgoing", "verify_server_hostname"} {
		if user.get("tls.defaults."+key) != nil { // the user's value in tls.defaults also applies to internal_rpc
			n.drop("tls.internal_rpc." + key)
		}
	}
}

// isFromCluster reports whether the value of key comes from the membership file.
func (c *Config) isFromCluster(key string) bool {
	n := c.builder.tree.get(key)
	return n != nil && n.place.file == MembershipFile(c.builder.sources.user.stringAt("data_dir"))
}

// isFormer reports whether the agent has followed its cluster back to plaintext, and is not to join one.
func (m Member) isFormer() bool { return m.File == "" && m.Step != "" && !m.Wanted() }
