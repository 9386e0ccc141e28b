//go:build image && linux

package image

// This file makes images from programs of this machine, in place of images from a registry.

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness"
)

// install copies a program of this machine to root+target, and its libraries to their places below root.
func install(t *testing.T, program, root, target string) {
	path, err := exec.LookPath(program)
	harness.Must(t, err)
	host(t, "install", "-D", path, root+target)
	libraries, _ := exec.Command("ldd", path).Output() // it fails for a static program
	for _, library := range regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1) {
		host(t, "install", "-D", library, root+library)
	}
}

func installBusybox(t *testing.T, root string) {
	install(t, "busybox", root, "/bin/busybox")
	for name := range strings.FieldsSeq(host(t, "busybox", "--list")) {
		if name != "busybox" {
			harness.Must(t, os.Symlink("busybox", root+"/bin/"+name))
		}
	}
}

// consulImage runs the real Consul with the user and the data folder of its official image. The command must begin with "agent".
var consulImage = shared(func(t *testing.T, dir string) *image {
	root := dir + "/root"
	install(t, harness.Consul(t), root, "/bin/consul")
	installBusybox(t, root)
	host(t, "install", "-d", "-o100", "-g1000", root+"/consul/data")
	const script = `echo "$CONSUL_LOCAL_CONFIG" >/dev/shm/settings.json
		exec consul "$@" -data-dir=/consul/data -config-dir=/dev/shm -retry-interval=1s -hcl=disable_update_check=true`
	return &image{root: root, config: imageConfig{
		User:       "100:1000",
		Entrypoint: []string{"sh", "-c", script, "sh"},
	}}
})

// alpineCommands stand for the commands of Alpine that the Containerfile uses, and that Debian's BusyBox lacks.
// Each accepts only the arguments whose effect it imitates.
var alpineCommands = map[string]string{
	"addgroup": `[ "$*" = "-g 1000 consul" ] && echo consul:x:1000:consul >>/etc/group`,
	"adduser":  `[ "$*" = "-S -u 100 -G consul consul" ] && echo consul:x:100:1000::/home/consul:/sbin/nologin >>/etc/passwd`,
	"apk":      `[ "$*" = "add --no-cache curl" ] && mkdir -p /usr/bin && cp /packages/curl /usr/bin`,
}

// shellImage is what buildah makes of packaging/Containerfile, if BusyBox and curl stand for Alpine.
var shellImage = shared(func(t *testing.T, dir string) *image {
	work := t.TempDir()
	buildah := func(args ...string) string {
		return host(t, append([]string{"buildah", "--storage-driver=vfs", "--root=" + work + "/store", "--runroot=" + work + "/run"}, args...)...)
	}
	base := buildah("from", "scratch")
	root := buildah("mount", base)
	installBusybox(t, root)
	install(t, "curl", root, "/packages/curl")
	host(t, "install", "-d", "-m1777", root+"/tmp")
	writeFile(t, root+"/etc/passwd", "root:x:0:0::/root:/bin/sh\n")
	writeFile(t, root+"/etc/group", "root:x:0:\n")
	for name, script := range alpineCommands {
		writeFile(t, root+"/sbin/"+name, "#!/bin/sh\n"+script+"\n")
		harness.Must(t, os.Chmod(root+"/sbin/"+name, 0o755))
	}
	harness.Must(t, os.Symlink("/bin/busybox", root+"/sbin/ip")) // as in Alpine
	buildah("commit", base, "localhost/base")
	buildah("tag", buildah("pull", "--quiet", "oci-archive:"+os.Getenv("LICTOR_TEST_IMAGE")), "localhost/lictor-consul:test")
	buildah("build", "--pull-never", "--isolation=chroot", "--build-arg=BASE=localhost/base", "--build-arg=VERSION=test",
		"--file=../../packaging/Containerfile", "--tag=oci-archive:"+work+"/image.tar", t.TempDir())
	return unpack(t, work+"/image.tar", dir)
})
