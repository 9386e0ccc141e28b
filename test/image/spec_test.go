//go:build image && linux

package image

// This file has Docker's rules for what a container gets from its image and its service.

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"lictor/test/harness"
)

type object = map[string]any

// spec returns the OCI runtime configuration, and makes the files and volumes that it names.
func (c *container) spec() object {
	s := c.service
	uid, gid, home := c.user()
	caps := c.capabilities()
	resources := object{}
	if s.MemLimit > 0 {
		resources["memory"] = object{"limit": s.MemLimit}
	}
	if s.CPUs > 0 {
		resources["cpu"] = object{"period": 100_000, "quota": int(s.CPUs * 100_000)}
	}
	sysctls := variables{"net.ipv4.ip_unprivileged_port_start": "0"}
	maps.Copy(sysctls, s.Sysctls)
	namespaces := []object{{"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"}, {"type": "network", "path": "/run/netns/" + c.id}}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil { // only with cgroups v2
		namespaces = append(namespaces, object{"type": "cgroup"})
	}
	noNewPrivileges := slices.Equal(s.SecurityOpt, []string{"no-new-privileges:true"})
	if s.SecurityOpt != nil && !noNewPrivileges {
		c.t.Fatalf("unknown security_opt %q", s.SecurityOpt)
	}
	return object{
		"ociVersion": "1.0.2",
		"hostname":   c.hostname(),
		"root":       object{"path": "root", "readonly": s.ReadOnly},
		"mounts":     c.mounts(),
		"process": object{
			"args":            c.args(),
			"env":             c.environment(home),
			"cwd":             cmp.Or(c.image.config.WorkingDir, "/"),
			"user":            object{"uid": uid, "gid": gid, "additionalGids": []int{gid}},
			"capabilities":    object{"bounding": caps, "permitted": caps, "effective": caps},
			"noNewPrivileges": noNewPrivileges,
		},
		"linux": object{
			"cgroupsPath":   "lictor-test-" + c.id, // runc makes the group, and removes it when the container ends
			"resources":     resources,
			"sysctl":        sysctls,
			"namespaces":    namespaces,
			"readonlyPaths": []string{"/proc/sys", "/proc/sysrq-trigger"},
		},
	}
}

func (c *container) args() []string {
	switch s, img := c.service, c.image.config; {
	case s.Entrypoint != nil:
		return slices.Concat(s.Entrypoint, s.Command)
	case len(s.Command) > 0:
		return slices.Concat(img.Entrypoint, []string(s.Command))
	default:
		return slices.Concat(img.Entrypoint, img.Cmd)
	}
}

func (c *container) environment(home string) (list []string) {
	env := variables{"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOSTNAME": c.hostname(), "HOME": home}
	for _, pair := range c.image.config.Env {
		name, value, _ := strings.Cut(pair, "=")
		env[name] = value
	}
	maps.Copy(env, c.service.Environment)
	for name, value := range env {
		list = append(list, name+"="+value)
	}
	return list
}

func (c *container) capabilities() (caps []string) {
	const defaults = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT"
	for name := range strings.FieldsSeq(defaults) {
		if !slices.Contains(c.service.CapDrop, name) && !slices.Contains(c.service.CapDrop, "ALL") {
			caps = append(caps, "CAP_"+name)
		}
	}
	return caps
}

// user resolves USER[:GROUP] in the image. A number that is not in /etc/passwd gets the group 0.
func (c *container) user() (uid, gid int, home string) {
	lookUp := func(file, key string) []string {
		text, _ := os.ReadFile(c.image.root + file) // an image need not have it
		for line := range strings.Lines(string(text)) {
			if row := strings.Split(line, ":"); row[0] == key || row[2] == key {
				return row
			}
		}
		return []string{2: key, 3: "0", 5: "/"}
	}
	user, group, _ := strings.Cut(cmp.Or(c.service.User, c.image.config.User, "0"), ":")
	account := lookUp("/etc/passwd", user)
	uid, err := strconv.Atoi(account[2])
	harness.Must(c.t, err)
	gid, err = strconv.Atoi(lookUp("/etc/group", cmp.Or(group, account[3]))[2])
	harness.Must(c.t, err)
	return uid, gid, account[5]
}

func (c *container) mounts() (list []object) {
	mounts := map[string]object{}
	add := func(kind, source, target string, options ...string) {
		mounts[target] = object{"type": kind, "source": source, "destination": target, "options": options}
	}
	add("proc", "proc", "/proc")
	add("tmpfs", "tmpfs", "/dev", "mode=755")
	add("tmpfs", "shm", "/dev/shm", "mode=1777")
	add("sysfs", "sysfs", "/sys", "ro")
	add("cgroup", "cgroup", "/sys/fs/cgroup", "ro")
	for path, text := range map[string]string{
		"/etc/hostname":    c.hostname(),
		"/etc/hosts":       "127.0.0.1 localhost\n::1 localhost\n" + c.address() + " " + c.hostname(),
		"/etc/resolv.conf": "nameserver " + c.project.network.address(gateway) + "\noptions ndots:0",
	} {
		writeFile(c.t, c.bundle+path, text+"\n")
		add("bind", c.bundle+path, path, "bind", "ro")
	}
	for target := range c.image.config.Volumes {
		add("bind", c.volume(c.id+target, target), target, "bind")
	}
	for _, volume := range c.service.Volumes {
		parts := strings.Split(volume, ":")
		add("bind", c.volume(parts[0], parts[1]), parts[1], append(parts[2:], "bind")...)
	}
	for _, target := range slices.Sorted(maps.Keys(mounts)) { // parents first
		list = append(list, mounts[target])
	}
	return list
}

// volume returns the path of a volume or of a file of the host. A missing folder of the host is made
// for root. A new volume gets the files, the owner and the mode that target has in the image.
func (c *container) volume(source, target string) string {
	path := filepath.Join(c.project.dir, source)
	if _, err := os.Stat(path); err == nil {
		return path
	}
	harness.Must(c.t, os.MkdirAll(path, 0o755))
	if _, err := os.Stat(c.image.root + target); err == nil && !strings.HasPrefix(source, "./") {
		host(c.t, "cp", "-aT", c.image.root+target, path)
	}
	return path
}
