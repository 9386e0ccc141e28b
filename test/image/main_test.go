//go:build image && linux

// Package image runs the container images of make dist with runc, by the rules of Docker and Compose.
// It needs root and the programs of test/programs.sh, but no daemon and no registry:
//
//	LICTOR_TEST_IMAGE=$(echo $PWD/dist/lictor-consul_*_amd64.oci.tar) go test -tags image ./test/image
//
// The image lictor must be in the same folder. LICTOR_TEST_CONSUL names the real Consul.
//
// The runner is in layers_test.go, compose_test.go, project_test.go, network_test.go, container_test.go and spec_test.go.
// Unlike Docker, it has no seccomp or AppArmor profile, publishes no ports, and never restarts a container by itself.
package image

import (
	"errors"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// TestMain runs the tests as process 1 of new namespaces. So containers cannot reach the machine's
// network, and the kernel removes all processes, mounts and files when the tests end.
func TestMain(m *testing.M) {
	if _, err := os.Stat(os.Getenv("LICTOR_TEST_IMAGE")); err != nil || os.Geteuid() != 0 {
		log.Fatal("These tests need root, and LICTOR_TEST_IMAGE=/path/to/lictor-consul_VERSION_linux_ARCH.oci.tar")
	}
	const isolated = "LICTOR_TEST_ISOLATED"
	if os.Getenv(isolated) == "" {
		unshare, err := exec.LookPath("unshare")
		if err != nil {
			log.Fatal(err)
		}
		args := append([]string{unshare, "--net", "--mount", "--pid", "--mount-proc", "--kill-child"}, os.Args...)
		log.Fatal(syscall.Exec(unshare, args, append(os.Environ(), isolated+"=1")))
	}
	// ip and runc keep their state in /run, too.
	if err := errors.Join(syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""), os.Setenv("TMPDIR", "/run")); err != nil {
		log.Fatal(err)
	}
	syscall.Umask(0o022)
	harness.Parallel(6)
	m.Run()
}

// host runs a program outside the containers, and ends the test if it fails.
func host(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	harness.Must(t, err)
	return string(b)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	harness.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	harness.Must(t, os.WriteFile(path, []byte(text), 0o644))
}
