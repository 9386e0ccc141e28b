//go:build image && linux

package image

import (
	"errors"
	"os"
	"strings"
	"testing"

	"lictor/test/harness"
)

// withShell mounts the shell that copyShell provides.
const (
	withShell = `, volumes: ["./busybox:/bin/sh:ro"]`
	copyShell = `cp "$(command -v busybox)" .`
)

// reaps leaves orphans to process 1, and waits until they are gone. A zombie stays in /proc.
func reaps(c *container) {
	pids, err := c.exec("/bin/sh", "-c", `for i in 1 2 3 4 5; do (while kill -0 $$; do sleep 0.1; done) >/dev/null 2>&1 & echo $!; done`)
	harness.Must(c.t, err)
	harness.WantMatch(c.t, "the list of orphans", pids, `^(\d+\n){5}$`)
	for pid := range strings.FieldsSeq(pids) {
		c.await("the end of an orphan", func() error {
			if stat, err := os.ReadFile(c.path("/proc/" + pid + "/stat")); err == nil {
				return errors.New(string(stat))
			}
			return nil
		})
	}
}

func TestAgentAsProcessOne(t *testing.T) {
	stops := func(c *container) {
		writes(c)
		c.signal(c.stopSignal())
		c.wantExit(0, "")
	}
	const reloadable = `volumes: ["./config:/consul/config"], environment: {CONSUL_LOCAL_CONFIG: '{"service": {"name": "cache"}}'}`
	reloadsBy := func(reload func(*container)) func(*container) {
		return func(c *container) {
			c.awaitExec("consul catalog services", "web")
			writeFile(c.t, c.project.dir+"/config/b.hcl", `service { name = "db" }`)
			reload(c)
			c.awaitHTTP("/v1/agent/services", `"web"`, `"db"`, `"cache"`)
		}
	}
	runRows(t, dropInImage, []row{
		{"stop", server, "", stops},
		{"stop -dev", ``, "", stops},
		{"SIGINT", server + `, stop_signal: SIGINT`, "", stops},
		{"leave", ``, "", func(c *container) {
			writes(c)
			c.exec("consul", "leave") // the kernel may kill it when process 1 ends
			c.wantExit(0, "")
		}},
		{"kill and start", server + ` -pid-file=/consul/data/pid`, "", func(c *container) {
			writes(c)
			c.signal("KILL")
			c.wantExit(137, "")
			c.start()
			c.awaitExec("consul kv get key", "value")
		}},
		{"new host name and address", server + `, volumes: ["data:/consul/data"]`, "", func(c *container) {
			writes(c)
			c.project.down()
			c = c.project.container(c.name)
			c.awaitExec("consul kv get key", "value")
			c.awaitExec("consul catalog nodes", c.id)
		}},
		{"SIGHUP", reloadable, configFolder, reloadsBy(func(c *container) { c.signal("HUP") })},
		{"reload", reloadable, configFolder, reloadsBy(func(c *container) { c.wantExec("consul reload", "") })},
		{"orphans", server + withShell, copyShell, reaps},
		{"status of a script check", `command: [-dev, -client=0.0.0.0, -enable-local-script-checks,
			'-hcl=check { name = "script" args = ["sh", "-c", "true & exit 1"] interval = "1s" }']` + withShell, copyShell,
			func(c *container) { c.awaitHTTP("/v1/health/state/warning", `"script"`) }},
	})
}

func TestOtherPrograms(t *testing.T) {
	rows := []row{
		{"status", `command: sh -c 'echo "$$# arguments"; exit 7'` + withShell, copyShell, exits(7, "^0 arguments\n$")},
		{"orphans", `command: sh -c 'exec sleep 1000'` + withShell, copyShell, reaps},
		{"stop", `command: sh -c 'echo ready; sleep 1000'` + withShell, copyShell, func(c *container) {
			c.awaitLog("ready")
			c.signal(c.stopSignal())
			c.wantExit(143, "")
		}},
	}
	for _, signal := range []string{"HUP", "INT", "QUIT", "TERM", "USR1", "USR2"} {
		script := `trap : ` + signal + `; (trap "exit 9" ` + signal + `; echo ready; while :; do sleep 1; done); exit`
		rows = append(rows, row{signal + " reaches the group", `command: [sh, -c, '` + script + `']` + withShell, copyShell, func(c *container) {
			c.awaitLog("ready")
			c.signal(signal)
			c.wantExit(9, "")
		}})
	}
	runRows(t, dropInImage, rows)
}

func TestImageLictor(t *testing.T) {
	const mounted = `, volumes: ["./config:/etc/lictor.d:ro"]`
	writesTo := func(folder, owner string) func(*container) {
		return func(c *container) {
			c.awaitExec("lictor kv put key value")
			c.wantOwner(owner, folder+"/node-id")
		}
	}
	runRows(t, lictorImage, []row{
		{"server", `volumes: ["./a.hcl:/etc/lictor.d/a.hcl:ro", "./busybox:/bin/sh:ro"]`, `echo 'server = true bootstrap_expect = 1' >a.hcl;` + copyShell,
			func(c *container) {
				c.awaitExec("lictor kv put key value")
				c.wantRights(65532, 65532, 0)
				c.wantOwner("65532:65532", "/var/lib/lictor/node-id")
				reaps(c)
				c.signal(c.stopSignal())
				c.wantExit(0, "")
			}},
		{"own command", server + mounted, configFolder, func(c *container) {
			writesTo("/var/lib/lictor", "65532:65532")(c)
			c.wantExec("lictor members", "from-file")
		}},
		{"access control", server + ` -client=0.0.0.0` + mounted, `mkdir config; echo 'acl { enabled = true default_policy = "deny" }' >config/a.hcl`,
			func(c *container) { c.awaitHTTP("/v1/agent/self", "^403") }},
		{"the program's name", `command: lictor agent -dev` + mounted, configFolder, func(c *container) { c.awaitLog("WARNING.*ignores.*/etc/lictor.d") }},
		{"data_dir in a file", server + ` -config-file=/a.hcl, volumes: [` + ownDataVolumes + `]`, ownDataFolder, writesTo("/srv", "65532:65532")},
		{"data_dir in the folder", server + `, volumes: ["./a.hcl:/etc/lictor.d/a.hcl", "./srv:/srv"]`, ownDataFolder, writesTo("/srv", "65532:65532")},
		{"data_dir in the variable", server + `, environment: {CONSUL_LOCAL_CONFIG: '{"data_dir": "/tmp/data"}'}`, "", writesTo("/tmp/data", "65532:65532")},
		{"files in HCL", server + ` -config-format=hcl`, "", writesTo("/var/lib/lictor", "65532:65532")},
		{"any user", server + ` -data-dir=/tmp/data, user: "1234:5678"`, "", writesTo("/tmp/data", "1234:5678")},
		{"any user and -dev", `command: agent -dev, user: "1234:5678"`, "", prints("lictor members", "alive")},
		{"root", server + `, user: "0"`, "", writesTo("/var/lib/lictor", "0:0")},
		{"subcommand", `command: version`, "", exits(0, "Lictor")},
		{"-dev is encrypted", `command: agent -dev`, "", prints("lictor info", "encrypted = true")},
	})
}
