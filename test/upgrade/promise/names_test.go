package promise

import (
	"encoding/json"
	"go/constant"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// constants returns the string constants in the code below a folder that match a pattern.
func (r *release) constants(folder string, pattern *regexp.Regexp) []string {
	found := facts{}
	for _, p := range r.below(folder) {
		for _, v := range p.TypesInfo.Types {
			if v.Value != nil && v.Value.Kind() == constant.String && pattern.MatchString(constant.StringVal(v.Value)) {
				found[constant.StringVal(v.Value)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}

var (
	helpCommand = regexp.MustCompile(`(?m)^    ([a-z][a-z-]*)  +\S`)
	helpFlags   = regexp.MustCompile(`(?m)^  -.*`) // one flag, or several that have no effect
	flagName    = regexp.MustCompile(`(?:^| )(-[\w-]+)`)
	twoWords    = regexp.MustCompile(`^[a-z-]+ [a-z-]+$`)
)

// commandFacts reads the commands and their flags from the help texts. The help lists no short names, such as "tls inspect",
// so each constant of the last release that looks like one is tried, too.
func commandFacts(t *testing.T, r, old *release) facts {
	found := facts{}
	topic := output(t, "", r.program, "help", "connection")
	httpFlags, rpcFlags, _ := strings.Cut(topic, "\nThe local RPC\n")
	var visit func(command string)
	visit = func(command string) {
		// An unknown command fails or prints the help of its group, and neither has the text below.
		out, _ := exec.CommandContext(t.Context(), r.program, strings.Fields(command+" -help")...).CombinedOutput()
		usage, help, _ := strings.Cut(string(out), "\n")
		switch {
		case command == "" || strings.HasPrefix(usage, "Usage: lictor "+command+" <subcommand>"):
			found["group "+command] = true
			for _, m := range helpCommand.FindAllStringSubmatch(help, -1) {
				visit(strings.TrimSpace(command + " " + m[1]))
			}
		case strings.HasPrefix(usage, "Usage: ") && !strings.Contains(usage, "command>"):
			found["command "+command] = true
			_, options, _ := strings.Cut(help, "\nExample\n")
			if strings.Contains(options, "\nFor -http-addr, ") {
				options += httpFlags
			}
			if strings.Contains(options, "\nFor -http-addr, -rpc-addr, ") {
				options += rpcFlags
			}
			for _, m := range flagName.FindAllStringSubmatch(strings.Join(helpFlags.FindAllString(options, -1), ""), -1) {
				found["flag "+command+" "+m[1]] = true
			}
		}
	}
	visit("")
	for _, name := range old.constants("lictor/command", twoWords) {
		group, _, _ := strings.Cut(name, " ")
		listed := found["command "+name] || found["group "+name]
		if found["group "+group] && !listed {
			visit(name)
		}
	}
	return found
}

// keyFacts reads the schema of the configuration. The program in testdata/keys prints it, with the help of a file that the
// compiler adds to the package config. The source tree does not change.
func keyFacts(t *testing.T, r *release) facts {
	sources, err := filepath.Abs(filepath.Join("testdata", "keys"))
	harness.Must(t, err)
	replace, err := json.Marshal(map[string]any{"Replace": map[string]string{
		filepath.Join(r.dir, "agent", "config", "printkeys.go"): filepath.Join(sources, "printkeys.go.txt"),
		filepath.Join(r.dir, "printkeys", "main.go"):            filepath.Join(sources, "main.go.txt"),
	}})
	harness.Must(t, err)
	overlay := filepath.Join(t.TempDir(), "overlay.json")
	harness.Must(t, os.WriteFile(overlay, replace, 0o600))
	found := facts{}
	for line := range strings.Lines(output(t, r.dir, "go", "run", "-overlay="+overlay, "./printkeys")) {
		found[strings.TrimSpace(line)] = true
	}
	return found
}

var apiPath = regexp.MustCompile(`^/v1/[\w/-]+$`)

// routeFacts asks an agent for the methods of each path that the HTTP API of the last release has in its code.
func routeFacts(t *testing.T, r, old *release) facts {
	return routesOf(t, startAgent(t, r), old)
}

func routesOf(t *testing.T, a *harness.Agent, old *release) facts {
	found := facts{}
	for _, path := range old.constants("lictor/agent/httpapi", apiPath) {
		answer, err := consul.Ask(a, consul.Request{Method: http.MethodOptions, Path: path})
		harness.Must(t, err)
		for method := range strings.SplitSeq(answer.Header["Allow"], ",") {
			if method != "" && method != http.MethodOptions {
				found["route "+method+" "+path] = true
			}
		}
	}
	return found
}
