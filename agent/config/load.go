package config

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// maxFileBytes is the largest size of a configuration file.
const maxFileBytes = 8 << 20

// env describes the machine that Load runs on. Tests replace it.
type env struct {
	hostname func() (string, error)
	addrs    func() ([]interfaceAddr, error)
	maxFiles func() (uint64, bool) // the limit on open files, and whether there is one
	inUse    func(network, addr string) bool
	// mayBeOtherMachine is set if the configuration may be for another machine, with other
	// addresses. Addresses that do not fit this machine are then warnings, not errors.
	mayBeOtherMachine bool
	membership        membershipUse
	isPart            bool // other files or flags may supply more settings: see builder.needsf
}

// membershipUse says how the membership file in data_dir is used.
type membershipUse int

const (
	membershipRequired   membershipUse = iota // a file that cannot be read is an error
	membershipIfReadable                      // such a file is left out
	membershipIgnored
)

func realEnv() env {
	return env{hostname: os.Hostname, addrs: interfaceAddrs, maxFiles: maxOpenFiles, inUse: inUse}
}

// Load reads the files that the flags name, and returns one validated Config. If there are
// several problems, the error has one line for each, with the file, the line and the key.
func Load(f Flags) (*Config, error) { return load(f, realEnv()) }

// LoadPaths is like Load, for files and folders without flags. The files may be for another machine, so addresses that
// this machine does not have cause only warnings. Faults, which do not stop an agent, are errors here. format is
// "json", "hcl", or "" to infer it from the file names.
func LoadPaths(paths []string, format string) (*Config, error) {
	e := realEnv()
	e.mayBeOtherMachine, e.membership = true, membershipIgnored // the membership file of another machine is not here
	return load(Flags{Paths: paths, Format: format, local: readLocalConfig(os.Getenv)}, e)
}

// LoadPart is like LoadPaths, for some of an agent's files. Settings that other files or flags must supply are listed in Config.Missing.
// The result is only for checking, because it may lack a data directory or a CA.
func LoadPart(paths []string, format string) (*Config, error) {
	e := realEnv()
	e.mayBeOtherMachine, e.membership, e.isPart = true, membershipIgnored, true
	return load(Flags{Paths: paths, Format: format, local: readLocalConfig(os.Getenv)}, e)
}

// LoadPathsAsMember is like LoadPaths, but adds the settings that the agent got from its cluster. They are in the membership file in
// data_dir, which only the agent's user may read. For another user, the result lacks them, and Member.Unreadable says why.
func LoadPathsAsMember(paths []string, format string) (*Config, error) {
	e := realEnv()
	e.mayBeOtherMachine = true // the agent may get its addresses from flags
	e.membership = membershipIfReadable
	return load(Flags{Paths: paths, Format: format, local: readLocalConfig(os.Getenv)}, e)
}

// load merges the user's settings in this order: flags that set lists, files, the other flags, and -hcl. It then does what
// needs all sources: it reports unknown keys, mistakes in the audit sinks, and security settings that are nested too deeply
// ("strays"), and it moves old keys to their new names.
func load(f Flags, e env) (*Config, error) {
	format := strings.ToLower(f.Format)
	if format != "" && format != "json" && format != "hcl" {
		return nil, fmt.Errorf("the -config-format flag must be \"hcl\" or \"json\", not %.64q", f.Format)
	}
	p := &problems{faultsAreErrors: e.mayBeOtherMachine} // true only for LoadPaths and its variants
	user := newObject(place{file: "flags"})              // what the files and the flags say
	p.mergeSource(user, f.listTree())
	if f.local.isOutside(f.Paths) {
		p.warnf("the variable %s is set: its settings apply, unless a file or a flag changes them", LocalConfigVariable)
		src := f.local.source()
		p.mergeText(user, src.path, src.format, src.data)
	}
	var files, dirs []string
	for _, path := range f.Paths {
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			dirs = append(dirs, path)
		}
		for _, src := range p.readPath(path, format, f.local) {
			if !src.isVariable {
				files = append(files, src.path)
			}
			p.mergeText(user, src.path, src.format, src.data)
		}
	}
	p.mergeSource(user, f.otherTree())
	for i, text := range f.HCL {
		p.mergeText(user, fmt.Sprintf("flag -hcl #%d", i+1), "hcl", []byte(text))
	}
	// An empty file is an error only if there are no settings at all.
	if len(user.keys()) == 0 && !f.Dev && !e.isPart {
		for _, name := range p.emptySources {
			p.cannotRead("%s: the file is empty", name)
		}
	}
	p.judge(user)
	p.fillLegacyTLS(user)
	p.fillOldKeys(user)
	// An empty "encrypt" must not replace the gossip key that the agent got from its cluster.
	if n := user.get("encrypt"); n != nil && n.str == "" {
		p.warnf("%s: key \"encrypt\" is empty, which is the same as no key", n.place)
		user.drop("encrypt")
	}
	if f.DevDir != "" {
		// The configured data_dir may belong to another agent of this machine, so the -dev agent does not use it.
		if n := user.get("data_dir"); n != nil && n.str != "" {
			p.warnf("%s: key \"data_dir\" has no effect with -dev: the agent writes to a temporary folder", n.place)
		}
		user.put("data_dir", newString(f.DevDir, place{file: "flag -dev"}))
	}
	return p.finish(sources{user: user, files: files, dirs: dirs, dev: f.Dev, devMember: f.DevDir != "", devKind: f.devKind,
		devPortOffset: f.DevPorts, env: e, joinToken: f.JoinToken, introToken: f.IntroToken, faults: p.found.with(fault)})
}

// sources has the user's settings, and where they were read from.
type sources struct {
	user                  *treeNode // the files and the flags; finish does not change it
	files, dirs           []string
	dev                   bool
	devMember             bool // this is a -dev agent that joins another agent
	devKind               devKind
	devPortOffset         int // how far a -dev agent moves its default ports: see Config.UseFreePorts
	env                   env
	joinToken, introToken Secret
	faults                mistakes // faults found while reading the sources
}

// finish builds the configuration from these layers. Each overrides the earlier ones:
//  1. the defaults, and the defaults of -dev
//  2. the settings that the agent got from its cluster, which are in the membership file
//  3. the user's files and flags
//  4. the cluster's decisions about encryption, which the user cannot lower
func (p *problems) finish(src sources) (*Config, error) {
	user := clone(src.user)
	root := clone(defaults())
	if src.dev {
		p.mergeSource(root, builtIn(devHCL))
		if !src.devKind.noHTTPS {
			p.mergeSource(root, builtIn(devHTTPSHCL))
		}
		movePorts(root, src.devPortOffset)
	}
	if src.devMember {
		p.mergeSource(root, builtIn(devMemberHCL))
	}
	// A -dev agent that joins no other agent has no data directory.
	standaloneDev := src.dev && !src.devMember
	var m membership
	var unreadable error
	if src.env.membership == membershipIfReadable {
		unreadable = checkMembershipReadable(user.stringAt("data_dir"))
	}
	usesMembership := !standaloneDev && src.env.membership != membershipIgnored && unreadable == nil
	if usesMembership {
		m = p.mergeMembership(root, user)
	}
	if src.devMember && root.get("retry_join") == nil && user.get("retry_join") == nil {
		root.put("retry_join", newList(place{file: builtInName}, newString(firstDevAgent, place{})))
	}
	if p.sourceUnreadable {
		return nil, p.err() // stop here: a key that seems to be missing may be in the unread file
	}
	withoutUser := clone(root)
	merge(schema(), root, user)
	p.enforce(root, user, m)

	joining := Member{Token: src.joinToken, File: m.file, Step: m.step, API: m.api, Unreadable: unreadable}
	b := &builder{problems: p, tree: root, defaults: withoutUser, env: src.env, dev: standaloneDev, joining: joining, sources: src}
	// build ranges over maps, so sort the messages that it adds. The earlier messages keep the order of the files.
	before := len(p.found)
	c := b.build()
	slices.SortStableFunc(p.found[before:], func(x, y mistake) int { return strings.Compare(x.String(), y.String()) })
	if err := p.err(); err != nil {
		return nil, err
	}
	c.RunTime.Files, c.RunTime.Dirs = src.files, src.dirs
	c.faults, c.Faults = p.found.with(fault), p.found.texts(fault)
	c.Warnings, c.Outdated, c.Missing, c.Unprotected = p.found.texts(warning), p.outdated, b.missing, p.unprotected
	c.settings, c.builder = b.flatten(), b
	return c, nil
}

// Follow builds the configuration again, with the cluster's latest decisions. It reads the agent's membership file, but
// not the user's files, because an operator may be in the middle of editing them.
func (c *Config) Follow() (*Config, error) {
	p := &problems{found: slices.Clone(c.builder.sources.faults), faultsAreErrors: c.builder.env.mayBeOtherMachine}
	return p.finish(c.builder.sources)
}

// mergeSource checks the keys and types of one source, and merges it into root.
func (p *problems) mergeSource(root, src *treeNode) {
	p.checkObject(schema(), src, "", warnOfNoEffect)
	p.renameKeys(src)
	p.warnOfEmptied(schema(), root, src)
	merge(schema(), root, src)
}

// mergeText parses one source and merges it into root.
func (p *problems) mergeText(root *treeNode, name, format string, data []byte) {
	src, err := p.parse(name, format, data)
	switch {
	case err != nil:
		p.cannotRead("%w", err)
	case src == nil:
		p.emptySources = append(p.emptySources, name)
	default:
		p.collectStrays(src)
		p.mergeSource(root, src)
	}
}

type source struct {
	path, format string
	data         []byte
	isVariable   bool // path is the name of an environment variable
}

// readPath reads a file, or the files in a folder sorted by name. It does not read subfolders.
func (p *problems) readPath(path, format string, local localConfig) []source {
	if local.replaces(path) {
		return []source{p.replaceFile(path, local)}
	}
	info, err := os.Stat(path)
	if err != nil {
		p.cannotRead("open failed on %s: %w", path, withoutPath(err))
		return nil
	}
	if !info.IsDir() {
		kind := cmp.Or(format, formatOf(path))
		if kind == "" {
			p.cannotRead("%s: the file name must end in .json or .hcl%s",
				path, p.flagAdvice("; for other names, set the -config-format flag to json or hcl"))
			return nil
		}
		return p.read(nil, path, kind)
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		p.cannotRead("open failed on %s: %w", path, withoutPath(err))
		return nil
	}
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	if i, exists := slices.BinarySearch(names, localConfigFile); !exists && local.isIn(path) {
		names = slices.Insert(names, i, localConfigFile)
	}
	var out []source
	for _, name := range names {
		full := filepath.Join(path, name)
		switch info, err := os.Stat(full); {
		case local.replaces(full):
			out = append(out, p.replaceFile(full, local))
		case err == nil && info.IsDir():
		case format == "" && formatOf(full) == "":
			p.warnf("%s: skipped, because the file name does not end in .json or .hcl", full)
		default:
			out = p.read(out, full, cmp.Or(format, formatOf(full)))
		}
	}
	return out
}

// read appends the content of one file to out.
func (p *problems) read(out []source, path, format string) []source {
	file, err := os.Open(path)
	if err != nil {
		p.cannotRead("open failed on %s: %w", path, withoutPath(err))
		return out
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	switch {
	case err != nil:
		p.cannotRead("read failed on %s: %w", path, withoutPath(err))
		return out
	case len(data) > maxFileBytes:
		p.cannotRead("%s: larger than %d MiB; split it into several files in one folder, and pass that folder with -config-dir",
			path, maxFileBytes>>20)
		return out
	}
	return append(out, source{path: path, format: format, data: data})
}

// withoutPath returns the cause of err without the path, because our messages already contain
// the path.
func withoutPath(err error) error {
	if pe, ok := errors.AsType[*os.PathError](err); ok {
		return pe.Err
	}
	return err
}

// formatOf returns the format that a file's name tells, or "".
func formatOf(path string) string {
	return map[string]string{".json": "json", ".hcl": "hcl"}[strings.ToLower(filepath.Ext(path))]
}
