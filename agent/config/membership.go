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
)

// An agent that has joined a cluster with a token keeps what the cluster told it in a
// configuration file of its own, in its data directory. The settings in that file take
// precedence over the defaults. Everything that the user sets takes precedence over them.
//
// There is one exception. If the cluster has decided on a step with "lictor secure", the file has
// cluster_step. The agent then encrypts at least as much as the step asks for, even if the user's own
// files say less. Otherwise a restart with old files would cut it off. The file has cluster_certificate if
// the user's certificate does not say which role the agent has: the one from the cluster then replaces it.

// MembershipFile returns the file in dataDir with the settings that an agent got from its
// cluster. If it exists, the agent is a member.
func MembershipFile(dataDir string) string { return filepath.Join(dataDir, "authority", "member.json") }

// membershipKeys are the keys that a membership file may have. With others, a person who can
// write to data_dir could turn on checks that run programs.
var membershipKeys = []string{"node_name", "datacenter", "domain", "encrypt", "encrypt_verify_incoming", "encrypt_verify_outgoing", "tls", "retry_join", "bootstrap_expect", stepKey, "encrypt_allow_plaintext", apiKey, certificateKey}

// stepKey is the key of the step that the cluster has decided. Only a membership file may have it.
const stepKey = "cluster_step"

// apiKey is like stepKey, for what the cluster has decided about the HTTP API.
const apiKey = "cluster_api"

// certificateKey is true if the cluster's certificate takes precedence for internal RPC. Only a membership
// file may have it.
const certificateKey = "cluster_certificate"

// membership is what load knows of a membership file.
type membership struct {
	file  string // "" if the agent is no member
	step  string // that the cluster has decided; "" if it has decided none
	api   string
	floor *treeNode // settings that the user's files must not lower; nil if there are none
	cert  *treeNode // the certificate for internal RPC that replaces that of the user; nil if there is none
}

// foldMembership folds the settings that this agent got from its cluster into root. It leaves
// out those that user replaces.
func (p *problems) foldMembership(root, user *treeNode) (m membership) {
	dir := user.stringAt("data_dir")
	if dir == "" {
		return m
	}
	path := MembershipFile(dir)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return m
	}
	if err != nil {
		p.cannotRead("open failed on %s: %w", path, reason(err))
		return m
	}
	src, err := parseJSON(path, data)
	if err != nil {
		p.cannotRead("%w", err)
		return m
	}
	for _, key := range src.keys {
		if !slices.Contains(membershipKeys, key) {
			p.errorf("%s: key %.128q is not allowed in this file, which the agent writes itself", src.obj[key].place, key)
		}
	}
	m.step, m.api = src.stringAt(stepKey), src.stringAt(apiKey)
	replaces := src.isTrue(certificateKey)
	for _, key := range []string{stepKey, apiKey, certificateKey} {
		src.remove(key)
	}
	p.checkObject(schema(), src, "", false)
	for _, key := range []string{"datacenter", "domain"} {
		set, cluster := user.get(key), src.get(key)
		if set != nil && cluster != nil && !strings.EqualFold(strings.TrimSuffix(set.str, "."), strings.TrimSuffix(cluster.str, ".")) {
			p.errorf("%s: key %q is %.64q, but this agent is a member of a cluster whose %s is %.64q (%s); remove the key, or give the agent another data_dir",
				set.place, key, set.str, key, cluster.str, path)
		}
	}
	if m.step != "" {
		m.floor = src.floor()
		if user.get("encrypt") != nil { // the defaults for that key are stricter than an early step of the cluster
			src.drop("encrypt_verify_incoming")
			src.drop("encrypt_verify_outgoing")
		}
	}
	if m.step == "" || src.get("tls.defaults.cert_file") != nil { // otherwise the cluster went back to plaintext
		m.file = path
	}
	for _, key := range []string{"ca_file", "cert_file", "key_file"} { // beside the file, wherever data_dir is now
		if n := src.get("tls.defaults." + key); n != nil && !filepath.IsAbs(n.str) {
			n.str = filepath.Join(filepath.Dir(path), n.str)
		}
	}
	if cert := src.get("tls.defaults.cert_file"); cert != nil && replaces {
		m.cert = clone(cert)
	}
	src.yieldTo(user)
	merge(schema(), root, src)
	return m
}

// floorKeys are the settings that an agent must not lower below the step of its cluster.
var floorKeys = []string{"encrypt_verify_incoming", "encrypt_verify_outgoing", "tls.internal_rpc.verify_incoming", "tls.internal_rpc.verify_outgoing", "tls.internal_rpc.verify_server_hostname"}

// floor returns the settings of floorKeys that are on.
func (n *treeNode) floor() *treeNode {
	on := newObject(n.place)
	for _, key := range floorKeys {
		if v := n.get(key); v != nil && v.boolean {
			on.put(key, clone(v))
		}
	}
	return on
}

// enforce raises the settings in root to the step of the cluster. It adds a warning for each setting
// of the user that has no effect.
func (p *problems) enforce(root, user *treeNode, m membership) {
	p.replaceCertificate(root, user, m)
	if m.floor == nil {
		return
	}
	for _, key := range floorKeys {
		set := cmp.Or(user.get(key), user.get(strings.Replace(key, "internal_rpc", "defaults", 1)))
		if m.floor.get(key) == nil || set == nil || set.boolean {
			continue
		}
		name := key[strings.LastIndexByte(key, '.')+1:]
		p.outdated = append(p.outdated, fmt.Sprintf("%s: set %s to true, or remove it", set.place, name))
		p.warnf("%s: key %q is false, but the cluster has decided on the step %q (lictor secure), so the agent treats it as true; set it to true, or remove it", set.place, name, m.step)
		root.put(key, clone(m.floor.get(key)))
	}
}

// replaceCertificate puts the certificate from the cluster in place of the user's one, which says nothing
// about the role of the agent. Other protocols keep the user's: programs may know only the CA of that.
func (p *problems) replaceCertificate(root, user *treeNode, m membership) {
	if m.cert == nil {
		return
	}
	if set := cmp.Or(user.get("tls.internal_rpc.cert_file"), user.get("tls.defaults.cert_file")); set != nil {
		p.outdated = append(p.outdated, fmt.Sprintf("%s: internal RPC uses the certificate from the cluster, because the one in cert_file names no role; remove cert_file and key_file, or set them only in tls.https", set.place))
	}
	for _, key := range []string{"cert_file", "key_file"} { // one file has both
		root.put("tls.internal_rpc."+key, clone(m.cert))
	}
}

// yieldTo removes the settings from n that user replaces. merge would do that for most of
// them, but it would join the lists, and take settings that belong together from both.
func (n *treeNode) yieldTo(user *treeNode) {
	if user.get("retry_join") != nil {
		n.drop("retry_join")
	}
	if !user.isTrue("server") { // the agent says later what is wrong
		n.drop("bootstrap_expect")
	}
	for _, pair := range [][2]string{{"tls.defaults.ca_file", "tls.defaults.ca_path"}, {"tls.defaults.cert_file", "tls.defaults.key_file"}} {
		if user.get(pair[0]) != nil || user.get(pair[1]) != nil {
			n.drop(pair[0])
			n.drop(pair[1])
		}
	}
	for _, key := range []string{"verify_incoming", "verify_outgoing", "verify_server_hostname"} {
		if user.get("tls.defaults."+key) != nil { // it is for internal_rpc too
			n.drop("tls.internal_rpc." + key)
		}
	}
}

// joinsAsMember reports whether retry_join comes from the membership file.
func (c *Config) joinsAsMember() bool {
	n := c.builder.tree.get("retry_join")
	return n != nil && c.Member.File != "" && n.place.file == c.Member.File
}
