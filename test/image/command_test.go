//go:build image && linux

package image

import (
	"crypto/x509"
	"os"
	"testing"

	"lictor/test/harness"
)

// serverFlags make a cluster of one server, and server is its command in a Compose file.
const (
	serverFlags = "-server -bootstrap-expect=1"
	server      = "command: agent " + serverFlags
)

// row is a test of one container.
type row struct {
	name    string
	service string // the keys of a Compose service, in YAML's flow style; it may mount the volume "data"
	before  string // a script that prepares the folder of the Compose file
	check   func(*container)
}

func runRows(t *testing.T, img func(*testing.T) *image, rows []row) {
	t.Parallel()
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			p := newProject(t, img(t), "{volumes: {data}, services: {agent: {"+r.service+"}}}")
			host(t, "env", "-C", p.dir, "sh", "-ec", r.before)
			r.check(p.container("agent"))
		})
	}
}

func exits(status int, expr string) func(*container) {
	return func(c *container) { c.wantExit(status, expr) }
}

func prints(command string, exprs ...string) func(*container) {
	return func(c *container) { c.awaitExec(command, exprs...) }
}

func writes(c *container) { c.awaitExec("consul kv put key value") }

func TestFilesOfTheImage(t *testing.T) {
	t.Parallel()
	root := dropInImage(t).root
	if !x509.NewCertPool().AppendCertsFromPEM([]byte(readFile(t, root+"/etc/ssl/certs/ca-certificates.crt"))) {
		t.Error("the image has no CA certificates")
	}
	for _, img := range []*image{dropInImage(t), lictorImage(t)} {
		harness.WantMatch(t, "the license", readFile(t, img.root+"/usr/share/doc/lictor/LICENSE"), "Apache License")
		_, err := os.Stat(img.root + "/usr/share/doc/lictor/THIRD-PARTY-LICENSES")
		harness.Must(t, err)
	}
	harness.WantMatch(t, "the list of files that only their owner can read", host(t, "find", root, "-type", "f", "!", "-perm", "-o=r"), "^$")
}

func TestTheBareAgentCommandGetsTheFolders(t *testing.T) {
	var rows []row
	for name, keys := range map[string]string{
		"agent":               "command: agent",
		"flag":                "command: -ui",
		"entry point by name": "entrypoint: docker-entrypoint.sh, command: agent",
		"entry point by path": "entrypoint: /usr/local/bin/docker-entrypoint.sh agent",
		"entry point twice":   "command: docker-entrypoint.sh agent",
		"folders given again": "command: agent -data-dir /consul/data -config-dir /consul/config",
	} {
		rows = append(rows, row{name, keys + " " + serverFlags + `, volumes: ["./config:/consul/config"]`, configFolder, func(c *container) {
			c.awaitExec("consul members", "from-file .* alive +server")
			c.wantOwner("100:1000", "/consul/data/node-id")
		}})
	}
	runRows(t, dropInImage, rows)
}

func TestACommandWithTheProgramsNameGetsNoFlags(t *testing.T) {
	var rows []row
	for _, program := range []string{"consul", "lictor"} {
		rows = append(rows, row{program,
			"command: " + program + " agent -config-file=/a.hcl " + serverFlags + `, volumes: ["./config:/consul/config", ` + ownDataVolumes + `]`,
			configFolder + ownDataFolder, func(c *container) {
				writes(c)
				c.wantOwner("100:1000", "/srv/node-id")
				c.wantNoFile("/consul/data/node-id")
				c.wantExec("consul members", c.id+" .* alive")
				c.awaitLog("WARNING.*ignores.*/consul/config")
			}})
	}
	runRows(t, dropInImage, append(rows, row{"no data folder", "command: consul agent " + serverFlags, "", exits(1, "data.dir")}))
}

// ownDataFolder makes a file that sets data_dir, and that folder. ownDataVolumes mounts them as /a.hcl and /srv.
const (
	ownDataFolder  = `mkdir -m777 srv; echo 'data_dir = "/srv"' >a.hcl;`
	ownDataVolumes = `"./a.hcl:/a.hcl", "./srv:/srv"`
)

// configFolder makes ./config with a node name and a service.
const configFolder = `mkdir config; echo 'node_name = "from-file" service { name = "web" }' >config/a.hcl;`

func TestCommands(t *testing.T) {
	const version = `v\d+\.\d+\.\d+`
	runRows(t, dropInImage, []row{
		{"none", ``, "", func(c *container) {
			c.awaitHTTP("/v1/status/leader", ":8300")
			c.awaitHTTP("/ui/", "^200")
			c.awaitLog("(?i)warn.*plaintext")
			for _, program := range []string{"consul", "lictor", "/bin/consul"} {
				c.wantExec(program+" members", c.id+" .* alive")
			}
			c.wantRights(100, 1000, 0)
		}},
		{"subcommand", `command: version`, "", exits(0, version)},
		{"consul and a subcommand", `command: consul keygen`, "", exits(0, `^\S{43}=\n$`)},
		{"subcommand that fails", `command: kv get key`, "", exits(1, "127.0.0.1")},
		{"validate", `command: validate /consul/config, volumes: ["./config:/consul/config:ro"]`,
			configFolder + `echo 'data_dir = "/consul/data"' >config/b.hcl`, exits(0, "valid")},
		{"-v", `command: -v`, "", exits(0, version)},
		{"-version", `command: -version`, "", exits(0, version)},
		{"--version", `command: --version`, "", exits(0, version)},
		{"-help", `command: -help`, "", exits(0, "<command>")},
		{"agent -help", `command: agent -help`, "", exits(0, "-retry-join")},
		{"unknown flag", `command: -sever`, "", exits(1, "-sever")},
		{"unknown command", `command: agnet`, "", exits(127, "agnet")},
		{"no shell", `command: sh -c true`, "", exits(127, "Containerfile")},
		{"script without a shell", `command: /start, volumes: ["./start:/start"]`, `echo '#!/bin/sh' >start; chmod +x start`, exits(127, "Containerfile")},
		{"not executable", `command: /etc/passwd`, "", exits(126, "permission denied")},
		{"consul as the entry point", `entrypoint: consul, command: agent -dev`, "", writes},
		{"data_dir in a file", server + ` -config-file=/a.hcl, volumes: [` + ownDataVolumes + `]`, ownDataFolder, runsAs(100, 1000)},
		{"own data folder", server + ` -data-dir=/tmp/consul`, "", func(c *container) {
			writes(c)
			c.wantOwner("100:1000", "/tmp/consul/node-id")
		}},
		// The library behind these templates runs the program ip.
		{"GetPrivateIP", `command: [-dev, "-bind={{ GetPrivateIP }}"]`, "", prints("consul members", ` 172\.`)},
		{"GetDefaultInterfaces", `command: [-dev, '-bind={{ GetDefaultInterfaces | attr "address" }}']`, "", prints("consul members", ` 172\.`)},
	})
}

func TestImageOfTheContainerfile(t *testing.T) {
	runRows(t, shellImage, []row{
		{"health check", `healthcheck: {test: [CMD-SHELL, "curl -f localhost:8500/v1/agent/self && wget -O- http://localhost:8500/v1/agent/self"]}`, "",
			func(c *container) {
				c.awaitHealthy()
				c.wantRights(100, 1000, 0)
			}},
		{"ip of the distribution", `command: [-dev, '-bind={{ GetDefaultInterfaces | attr "address" }}']`, "", func(c *container) {
			c.awaitExec("consul members", ` 172\.`)
			c.wantExec("/sbin/ip addr", "eth0")
		}},
		{"user by name", server + `, user: consul, read_only: true`, "", runsAs(100, 1000)},
		{"script that calls the entry point", `entrypoint: sh -c 'exec docker-entrypoint.sh agent ` + serverFlags + `'`, "", runsAs(100, 1000)},
		{"script that calls consul", `command: sh -c 'consul agent -dev & wait', environment: {CONSUL_LOCAL_CONFIG: '{"node_name": "from-variable"}'}`, "",
			prints("consul members", "from-variable")},
	})
}
