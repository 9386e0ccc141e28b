package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// built is the program that Binary has built for this test run.
var built struct {
	once    sync.Once
	dir     string
	sources []string // the files of this module from which the program is built
	err     error
}

// Binary returns the folder that holds the program. It builds the program once in a test run, with the race detector if the test has
// it, and Main removes the folder. If LICTOR_TEST_BIN names a folder, the program there is tested instead: one that is going to be
// shipped, say.
func Binary() (string, error) {
	if dir := os.Getenv("LICTOR_TEST_BIN"); dir != "" {
		dependOn(filepath.Join(dir, "lictor"))
		return dir, nil
	}
	built.once.Do(func() { built.err = build() })
	dependOn(built.sources...)
	return built.dir, built.err
}

// dependOn voids the cached result of this test run when one of the files changes: go test records each file of the module that a test
// looks at. An import of the program would do the same, but every test package would then take three times as long to link.
func dependOn(files ...string) {
	for _, file := range files {
		os.Stat(file)
	}
}

func build() (err error) {
	built.sources, err = listSources()
	if err != nil {
		return err
	}
	built.dir, err = os.MkdirTemp("", "lictor-bin-")
	if err != nil {
		return err
	}
	args := []string{"build", "-o", filepath.Join(built.dir, "lictor")}
	if Race {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "lictor")...).CombinedOutput(); err != nil {
		return fmt.Errorf("build lictor: %w\n%s", err, out)
	}
	return nil
}

// sourcesFormat makes go list print the sources of each package of this module, one on each line. The folder is among them, because a
// new file changes it.
const sourcesFormat = `{{if and .Module .Module.Main}}{{println .Module.GoMod}}{{println .Dir}}` +
	`{{range .GoFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}{{range .EmbedFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}{{end}}`

func listSources() ([]string, error) {
	list := exec.Command("go", "list", "-deps", "-f", sourcesFormat, "lictor")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("list the sources of lictor: %w", err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n"), nil
}
