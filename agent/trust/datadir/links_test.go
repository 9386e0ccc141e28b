//go:build unix

package datadir

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Each folder may be a symlink, unless another user can have made the symlink or can change where it leads.
func TestLinkedFolders(t *testing.T) {
	const agentUser = 4711 // if the test runs as root
	// Each script runs in a folder in which $LINK leads to disk/target.
	for script, refusal := range map[string]string{
		`true`:                                    "",
		`ln -sfn $UP/disk/./target/ $LINK`:        "",
		`mv disk real; ln -s real disk`:           "",
		`mv data real; ln -s real data`:           "",
		`chmod 1777 disk`:                         "",
		`chmod 755 disk/target`:                   "",
		`mkdir -m 0 disk/target/lost+found`:       "",
		`chown -h 4711 data $LINK disk disk/tar*`: "",

		`rmdir disk/target`:                    "mount its disk",
		`rmdir disk/target; touch disk/target`: "not a folder",
		`rm -r disk; ln -s disk disk`:          "a loop",
		`ln -s $PWD/disk disk/target/file`:     "/file is a symlink",
		`mkfifo disk/target/file`:              "not a regular file",
		`chmod 770 data`:                       "data can be changed by its group",
		`chmod 1777 $(dirname $LINK)`:          "by everybody",
		`chmod 777 disk`:                       "disk can be changed by everybody",
		`chmod 770 disk/target`:                "target can be changed by its group",
		`chmod 1777 disk/target`:               "target can be changed by everybody",
		`chown -h 7 $LINK`:                     "belongs to user 7",
		`chown 7 data`:                         "data can be changed by its owner",
		`chown 7 disk; chmod 1777 disk`:        "disk can be changed by its owner",
		`chown 7 disk/target`:                  "target can be changed by its owner",

		`mv disk real; ln -s real disk; chown -h 7 disk`:                                 "belongs to user 7",
		`mkdir -m 777 open; ln -s ../disk open/way; ln -sfn $PWD/open/way/target $LINK`:  "open can be changed by everybody",
		`mkdir -m 777 open open/x; ln -s ../open/x disk/x; ln -sfn $PWD/disk/x/.. $LINK`: "open can be changed by everybody",
	} {
		uid := os.Geteuid()
		if _, err := exec.LookPath("chown"); err == nil && uid == 0 {
			uid = agentUser
		} else if strings.Contains(script, "chown") {
			continue
		}
		for _, name := range strings.Fields("authority checks checks/state raft raft/snapshots raft/wal serf services") {
			cmd := exec.Command("sh", "-ec", `umask 077; chmod 700 .; mkdir -p disk/target ${LINK%/*}; ln -s $PWD/disk/target $LINK; `+script)
			cmd.Dir = t.TempDir()
			cmd.Env = append(cmd.Environ(), "LINK=data/"+name, "UP=.."+strings.Repeat("/..", strings.Count(name, "/")))
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", script, err, out)
			}
			err := checkLinks(filepath.Join(cmd.Dir, "data"), uid)
			if (err == nil) != (refusal == "") {
				t.Errorf("%s after %s: %v", name, script, err)
			} else if err != nil && !strings.Contains(err.Error(), refusal) {
				t.Errorf("%s after %s: the error lacks %q: %v", name, script, refusal, err)
			}
		}
	}
}
