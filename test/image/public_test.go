//go:build image && linux

package image

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/tools/txtar"

	"lictor/test/harness"
)

// Each file in testdata has the commands, variables and mounts of a public Compose file for Consul's
// image, and names its origin. Services with other images are left out. Tokens and addresses are our own.
func TestPublicComposeFiles(t *testing.T) {
	t.Parallel()
	for _, r := range []struct {
		name            string
		agents, servers int
		token           string
		needs           string // a program of the health check that only the image of the Containerfile has
	}{
		{"acl-in-folder", 1, 1, "654321", ""},
		{"acl-in-flag", 1, 1, "test-token", "wget"},
		{"config-file", 1, 1, "", ""},
		{"data-in-parent", 1, 1, "", ""},
		{"dev", 1, 1, "", ""},
		{"dev-with-data", 1, 1, "", ""},
		{"health-check", 1, 1, "", ""},
		{"no-command", 1, 1, "", ""},
		{"replicas", 5, 3, "", ""},
		{"three-servers", 3, 3, "", ""},
	} {
		for kind, img := range map[string]func(*testing.T) *image{"plain": dropInImage, "Containerfile": shellImage} {
			t.Run(r.name+"/"+kind, func(t *testing.T) {
				t.Parallel()
				p := publicProject(t, img(t), r.name)
				published := p.container("consul")
				if kind == "plain" && r.needs != "" {
					published.awaitHTTP("/v1/status/leader", ":8300")
					harness.WantMatch(t, "the health check", fmt.Sprint(published.checkHealth()), r.needs+".*not found")
					return
				}
				p.up()
				published.awaitHTTP("/v1/status/leader", ":8300")
				published.awaitHTTP("/ui/", "^200")
				token := " -token=" + r.token
				published.awaitExec("consul operator raft list-peers"+token, fmt.Sprintf("(?s)( true.*){%d}", r.servers))
				published.awaitExec("consul kv put" + token + " key value")
				for _, c := range p.containers {
					if c.name == "setup" {
						c.wantExit(0, "")
						continue
					}
					c.awaitHealthy()
					c.awaitExec("consul members"+token, fmt.Sprintf("(?s)( alive.*){%d}", r.agents))
					c.awaitExec("consul kv get"+token+" key", "value")
				}
			})
		}
	}
}

// publicProject reads an archive that begins with a Compose file. The files that it mounts follow.
func publicProject(t *testing.T, img *image, name string) *project {
	archive, err := txtar.ParseFile("testdata/" + name + ".txtar")
	harness.Must(t, err)
	files, err := txtar.FS(archive)
	harness.Must(t, err)
	p := newProject(t, img, string(archive.Comment))
	harness.Must(t, os.CopyFS(p.dir, files))
	return p
}
