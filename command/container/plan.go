package container

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"lictor/agent/config"
)

// plan is what the entry point does for one command.
type plan struct {
	args    []string // the command line, with the program's name
	program string   // the path of this program, or "" if args name another program
	warning string   // for the operator, or ""

	user            *user    // the user to run as; nil keeps the current one
	folders         []string // the folders to give to user
	privilegedPorts bool     // user may listen on ports below 1024
}

type user struct{ uid, gid int }

// surroundings are the facts about the container that a plan depends on.
type surroundings struct {
	image     image
	isRoot    bool
	isCommand func(word string) bool // whether word may follow the name of this program
	lookupEnv func(name string) (string, bool)
	hasFiles  func(folder string) bool
	addrsOf   func(networkInterface string) ([]netip.Addr, error)
}

// plan returns the plan for the container's command. Another program than this one gets no flags, and keeps the user.
//
// As in Consul's image, the agent gets the image's flags only if the command does not begin with the program's name. Such a
// command may keep its data in another folder, and a server with the wrong folder would start an empty cluster.
func (s surroundings) plan(args []string) (plan, error) {
	getsFlags := true
	switch {
	case len(args) == 0 || s.isCommand(args[0]):
		args = slices.Concat([]string{s.image.program}, args)
	case strings.HasPrefix(args[0], "-"):
		args = slices.Concat([]string{s.image.program, "agent"}, args)
	default:
		getsFlags = false
	}
	p := plan{args: args, program: programs[args[0]]}
	if p.program == "" {
		return p, nil
	}
	if s.isRoot && s.image.user != nil && !s.isSet("CONSUL_DISABLE_PERM_MGMT") {
		uid, uidErr := s.id("CONSUL_UID", s.image.user.uid)
		gid, gidErr := s.id("CONSUL_GID", s.image.user.gid)
		if err := cmp.Or(uidErr, gidErr); err != nil {
			return plan{}, err
		}
		p.user = &user{uid, gid}
	}
	if len(args) < 2 || args[1] != "agent" {
		return p, nil
	}
	dataDir, configDir := cmp.Or(s.getenv("CONSUL_DATA_DIR"), s.image.dataDir), cmp.Or(s.getenv("CONSUL_CONFIG_DIR"), s.image.configDir)
	if p.user != nil {
		p.folders, p.privilegedPorts = []string{dataDir, configDir, backupDir}, s.isSet("CONSUL_ALLOW_PRIVILEGED_PORTS")
	}
	if !getsFlags {
		usesFolder := slices.ContainsFunc(args, func(arg string) bool { return strings.Contains(arg, path.Clean(configDir)) })
		if !usesFolder && s.hasFiles(configDir) {
			p.warning = fmt.Sprintf("the agent ignores the files in %s, because the command begins with %q. "+
				"To use them, add -config-dir=%[1]s", configDir, args[0])
		}
		return p, nil
	}
	addrFlags, err := s.addrFlags()
	if err != nil {
		return plan{}, err
	}
	// The user's flags come last, so that they take precedence.
	p.args = slices.Concat(args[:2], s.folderFlags(args, dataDir, configDir), addrFlags, args[2:])
	return p, nil
}

// folderFlags returns the flags that give the agent of args its folders. Without dataDir, the image's dataDirFile names that folder.
func (s surroundings) folderFlags(args []string, dataDir, configDir string) (flags []string) {
	// The agent reads this variable before all files, so dataDirFile would override it.
	variableSetsDataDir := strings.Contains(strings.ToLower(s.getenv(config.LocalConfigVariable)), `"data_dir"`)
	switch {
	case dataDir != "":
		flags = append(flags, "-data-dir="+dataDir)
	case !variableSetsDataDir && !slices.Contains(args, "-dev"): // -dev needs no folder, and may run as a user who has none
		flags = append(flags, "-config-file="+s.image.dataDirFile)
	}
	if !namesConfigDir(args, configDir) { // the agent would read the folder twice, and run each watch twice
		flags = append(flags, "-config-dir="+configDir)
	}
	return flags
}

// namesConfigDir reports whether args have -config-dir or -config-file with the value dir. Both flags accept a folder.
func namesConfigDir(args []string, dir string) bool {
	for i, arg := range args {
		name, value, hasValue := strings.Cut(arg, "=")
		if !hasValue && i+1 < len(args) {
			value = args[i+1]
		}
		isConfigFlag := slices.Contains([]string{"-config-dir", "--config-dir", "-config-file", "--config-file"}, name)
		if isConfigFlag && path.Clean(value) == path.Clean(dir) {
			return true
		}
	}
	return false
}

func (s surroundings) getenv(name string) string {
	value, _ := s.lookupEnv(name)
	return value
}

// isSet reports whether a variable exists. The documentation of Consul's image turns its switches on with an empty value.
func (s surroundings) isSet(name string) bool {
	_, ok := s.lookupEnv(name)
	return ok
}

// id returns the number of a user or a group from a variable.
func (s surroundings) id(variable string, byDefault int) (int, error) {
	text := s.getenv(variable)
	if text == "" {
		return byDefault, nil
	}
	id, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, fmt.Errorf("%s must be a number such as %d, not %q", variable, byDefault, text)
	}
	return int(id), nil
}

// addrFlags returns -bind and -client for the network interfaces that variables name. It prefers IPv4.
func (s surroundings) addrFlags() (flags []string, _ error) {
	for _, v := range []struct{ variable, flag string }{{"CONSUL_BIND_INTERFACE", "-bind="}, {"CONSUL_CLIENT_INTERFACE", "-client="}} {
		name := s.getenv(v.variable)
		if name == "" {
			continue
		}
		addrs, err := s.addrsOf(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", v.variable, err)
		}
		i := slices.IndexFunc(addrs, netip.Addr.Is4)
		if i < 0 {
			i = slices.IndexFunc(addrs, func(a netip.Addr) bool { return !a.IsLinkLocalUnicast() })
		}
		if i < 0 {
			return nil, fmt.Errorf("%s: the network interface %q has no address", v.variable, name)
		}
		flags = append(flags, v.flag+addrs[i].String())
	}
	return flags, nil
}

// interfaceAddrs returns the addresses of a network interface. If there is no such interface, the error lists those that exist.
func interfaceAddrs(name string) (addrs []netip.Addr, _ error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var names []string
	for _, i := range interfaces {
		names = append(names, i.Name)
	}
	i := slices.Index(names, name)
	if i < 0 {
		return nil, fmt.Errorf("there is no network interface %q; this container has: %s", name, strings.Join(names, ", "))
	}
	networks, err := interfaces[i].Addrs()
	for _, n := range networks {
		if prefix, err := netip.ParsePrefix(n.String()); err == nil {
			addrs = append(addrs, prefix.Addr())
		}
	}
	return addrs, err
}
