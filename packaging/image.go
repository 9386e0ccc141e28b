package main

import (
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// writeImages writes the container images lictor and lictor-consul. Neither has another program than Lictor.
// Package lictor/command/container is the entry point of both, and knows their folders.
func (r *release) writeImages(p platform, binary string, legal []entry) error {
	program, err := os.ReadFile(binary)
	if err != nil {
		return err
	}
	shared := []entry{
		{name: "etc/", mode: 0o755},
		{name: "tmp/", mode: 0o1777},
		{name: "usr/", mode: 0o755},
		{name: "usr/bin/", mode: 0o755},
		{name: "usr/bin/lictor", mode: 0o755, data: program},
		{name: "usr/share/", mode: 0o755},
		{name: "usr/share/doc/", mode: 0o755},
		{name: "usr/share/doc/lictor/", mode: 0o755},
		{name: "var/", mode: 0o755},
		{name: "var/lib/", mode: 0o755},
	}
	shared = append(shared, inFolder("usr/share/doc/lictor/", legal)...)
	return errors.Join(r.writeImage(p, lictorImage(shared)), r.writeImage(p, consulImage(shared)))
}

// lictorImage has the folders of the package lictor, and never runs as root.
func lictorImage(shared []entry) image {
	const id = 65532 // the user and the group
	return image{
		name: "lictor",
		files: slices.Concat(shared, []entry{
			{name: "etc/lictor.d/", mode: 0o755, uid: id, gid: id}, // each agent reads it, also as another user
			{name: "usr/bin/lictor-entrypoint", mode: 0o777, link: "lictor"},
			{name: "usr/share/lictor/", mode: 0o755},
			{name: "usr/share/lictor/data-dir.json", mode: 0o644, data: []byte(`{"data_dir": "/var/lib/lictor"}` + "\n")},
			{name: "var/lib/lictor/", mode: 0o700, uid: id, gid: id},
			{name: "var/lib/lictor-backups/", mode: 0o700, uid: id, gid: id},
		}),
		config: map[string]any{
			"User":       fmt.Sprintf("%d:%d", id, id),
			"Entrypoint": []string{"/usr/bin/lictor-entrypoint"},
			"Cmd":        []string{"agent", "-config-dir=/etc/lictor.d", "-data-dir=/var/lib/lictor"},
			"Volumes":    set("/var/lib/lictor"),
		},
	}
}

// consulImage has the folders, the user and the commands of Consul's image.
func consulImage(shared []entry) image {
	const uid, gid = 100, 1000
	// A new volume gets the mode of its folder in the image, and the container may run as any user.
	const forAnyUser = 0o1777
	return image{
		name: "lictor-consul",
		files: slices.Concat(shared, []entry{
			{name: "bin/", mode: 0o755},
			{name: "bin/consul", mode: 0o777, link: "../usr/bin/lictor"},
			{name: "consul/", mode: 0o755, uid: uid, gid: gid},
			{name: "consul/config/", mode: 0o755, uid: uid, gid: gid},
			{name: "consul/data/", mode: forAnyUser, uid: uid, gid: gid},
			{name: "etc/group", mode: 0o644, data: fmt.Appendf(nil, "root:x:0:\nconsul:x:%d:\nnobody:x:65534:\n", gid)},
			{name: "etc/passwd", mode: 0o644, data: fmt.Appendf(nil,
				"root:x:0:0::/root:/sbin/nologin\nconsul:x:%d:%d::/home/consul:/sbin/nologin\nnobody:x:65534:65534::/:/sbin/nologin\n", uid, gid)},
			{name: "etc/ssl/", mode: 0o755},
			{name: "etc/ssl/certs/", mode: 0o755},
			{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, data: publicCAs()},
			{name: "home/", mode: 0o755},
			{name: "home/consul/", mode: 0o755, uid: uid, gid: gid},
			{name: "root/", mode: 0o700},
			{name: "sbin/", mode: 0o755},
			{name: "sbin/ip", mode: 0o777, link: "../usr/bin/lictor"},
			{name: "usr/share/doc/lictor/CA-CERTIFICATES-LICENSE", mode: 0o644, data: publicCAsNotice()},
			{name: "usr/local/", mode: 0o755},
			{name: "usr/local/bin/", mode: 0o755},
			{name: "usr/local/bin/docker-entrypoint.sh", mode: 0o777, link: "../../bin/lictor"},
			{name: "var/lib/lictor-backups/", mode: forAnyUser, uid: uid, gid: gid},
		}),
		config: map[string]any{
			"Entrypoint":   []string{"docker-entrypoint.sh"},
			"Cmd":          []string{"agent", "-dev", "-client", "0.0.0.0"},
			"Env":          []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LICTOR_DEV_PLAINTEXT=true"},
			"Volumes":      set("/consul/data"),
			"ExposedPorts": set("8300/tcp", "8301/tcp", "8301/udp", "8302/tcp", "8302/udp", "8500/tcp", "8600/tcp", "8600/udp"),
		},
	}
}

// publicCAs returns the CAs that Mozilla trusts, in PEM. It leaves out those that are trusted only under a condition, which
// PEM cannot express. They come from a module and not from this machine, so that all machines build the same image.
func publicCAs() []byte {
	var text []byte
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return text
}

// publicCAsNotice returns the license and the source of publicCAs.
func publicCAsNotice() []byte {
	const module = "golang.org/x/crypto/x509roots/fallback"
	build, _ := debug.ReadBuildInfo() // each program that is built from a module has it
	i := slices.IndexFunc(build.Deps, func(m *debug.Module) bool { return m.Path == module })
	return fmt.Appendf(nil, "/etc/ssl/certs/ca-certificates.crt has the root certificates of Mozilla's NSS.\n"+
		"Their license is the MPL-2.0, whose text is in THIRD-PARTY-LICENSES. To get the source:\n\n"+
		"  go mod download -json %s@%s\n", module, build.Deps[i].Version)
}

// set returns the form that a set has in an image configuration.
func set(members ...string) map[string]struct{} {
	s := map[string]struct{}{}
	for _, m := range members {
		s[m] = struct{}{}
	}
	return s
}
