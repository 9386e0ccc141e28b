//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
)

// Root is refused the data of Consul. Both ways of the advice get past the check.
func TestAdviceForDataOfConsul(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root: changes the owner of files")
	}
	dir := filepath.Join(t.TempDir(), "Consul data")
	file := filepath.Join(dir, serfSnapshot)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600), os.Chown(file, 4711, -1)); err != nil {
		t.Fatal(err)
	}
	refusal := checkOwner(dir, 0)
	advice := regexp.MustCompile(`--user (\d+)\).* first run: (chown .*)`).FindStringSubmatch(fmt.Sprint(refusal))
	if advice == nil {
		t.Fatalf("as root: %v", refusal)
	}
	user, _ := strconv.Atoi(advice[1]) // it has only digits
	if err := checkOwner(dir, user); err != nil {
		t.Errorf("as user %d: %v", user, err)
	}
	if output, err := exec.Command("sh", "-c", advice[2]).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", advice[2], err, output)
	}
	if err := checkOwner(dir, 0); err != nil {
		t.Errorf("after %s: %v", advice[2], err)
	}
}
