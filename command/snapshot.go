package command

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/snapshots/backup"
	"lictor/atomicfile"
)

var snapshotSaveCommand = &command{
	name:     "snapshot save",
	args:     "FILE",
	synopsis: "Save the servers' state to a file",
	about: "Saves the servers' state (nodes, services, checks, keys and sessions) to a file, and verifies the file. " +
		"It replaces an existing FILE, but only after the new snapshot is verified. The snapshot contains every value of the KV store, so only the file's owner may read it. " +
		"Consul can restore it, too: the command names the data that only Lictor uses.",
	example:    "snapshot save backup.snap\nsnapshot save -stale -append-filename=version,dc backup.snap",
	reaches:    theServers,
	positional: complete.PredictFiles("*"),
	takes:      oneOperand("Missing FILE argument"),
	define: func(fs *flag.FlagSet) action {
		add := fs.String("append-filename", "", "Add these `parts`, separated by commas, to the file's name before its extension: version, dc, node, status.")
		return func(in *invocation) int {
			path := in.args[0]
			if *add != "" {
				var err error
				if path, err = appendFacts(in.api(), path, strings.Split(*add, ",")); err != nil {
					return in.fail("Error naming the snapshot: %s", err)
				}
			}
			body, meta, err := in.api().Snapshot().Save(in.query())
			if err != nil {
				return in.fail("Error saving snapshot: %s", err)
			}
			defer body.Close()
			index, forConsul, err := saveVerified(path, body)
			if err != nil {
				return in.fail("Error saving snapshot: %s", err)
			}
			in.ui.Output(fmt.Sprintf("Saved and verified snapshot to index %d", index))
			if forConsul != "" && !asConsul {
				in.ui.Output(forConsul)
			}
			if in.stale && (!meta.KnownLeader || !asConsul) { // scripts for Consul may read the errors together with the output
				in.ui.Warn(snapshotAge(meta))
			}
			return 0
		}
	},
}

// snapshotAge says how old a snapshot is that any server has saved.
func snapshotAge(m *api.QueryMeta) string {
	if m.KnownLeader {
		return fmt.Sprintf("The server that saved it had its last contact with the leader %s ago", m.LastContact)
	}
	return fmt.Sprintf("There is no leader. The server that saved it had its last contact with one %s ago: later writes are not in the snapshot", m.LastContact)
}

// appendFacts adds facts about the agent to a file's name, before its extension.
func appendFacts(c *httpClient, path string, facts []string) (string, error) {
	self, err := c.Agent().Self()
	if err != nil {
		return "", err
	}
	ext := filepath.Ext(path)
	name := strings.TrimSuffix(path, ext)
	for _, fact := range facts {
		var value string
		switch fact {
		case "version":
			value, _ = self["Config"]["Version"].(string)
		case "dc":
			value, _ = self["Config"]["Datacenter"].(string)
		case "node":
			value, _ = self["Config"]["NodeName"].(string)
		case "status":
			value = "follower"
			if stats, ok := self["Stats"]["consul"].(map[string]any); ok && stats["leader"] == "true" {
				value = "leader"
			}
		default:
			return "", fmt.Errorf("unknown part %q: give version, dc, node or status", fact)
		}
		if value == "" || strings.ContainsAny(value, `/\`) {
			return "", fmt.Errorf("the agent's %s %q cannot be part of a file's name", fact, value)
		}
		name += "-" + value
	}
	return name + ext, nil
}

// saveVerified writes a snapshot to a temporary file, verifies it, and renames it to path. It
// returns the snapshot's index, and the result of inConsul.
func saveVerified(path string, body io.Reader) (index uint64, forConsul string, err error) {
	dir := filepath.Dir(path)
	file, err := os.CreateTemp(dir, filepath.Base(path)+".*.unverified")
	if err != nil {
		return 0, "", err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(file.Name()))
		}
	}()
	defer file.Close()
	if _, err := io.Copy(file, body); err != nil {
		return 0, "", fmt.Errorf("receive the snapshot: %w", err)
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return 0, "", err
	}
	a, err := archive.Open(file, dir, archive.MaxState)
	if err != nil {
		return 0, "", fmt.Errorf("verify the snapshot: %w", err)
	}
	forConsul, err = inConsul(a)
	if err := errors.Join(err, a.Close()); err != nil {
		return 0, "", fmt.Errorf("verify the snapshot: %w", err)
	}
	if err := errors.Join(file.Sync(), file.Close()); err != nil {
		return 0, "", err
	}
	return a.Meta.Index, forConsul, errors.Join(os.Rename(file.Name(), path), atomicfile.SyncDir(dir))
}

// lictorData names the kinds of data that only Lictor uses.
var lictorData = []struct{ kind, name string }{
	{"ca", "the cluster's own CA"},
	{"secure", "the settings of lictor secure"},
	{"join-token", "join tokens"},
	{"revocation", "revoked certificates"},
	{"area", "network areas"},
	{"token-uses", "when tokens were last used"},
}

// inConsul says in one line what Consul would not use of a snapshot. It returns "" if there is nothing to say.
func inConsul(a *archive.Archive) (string, error) {
	if !a.Shared {
		return "Consul cannot restore it: upgrade all servers of this cluster, and save it again", nil
	}
	kinds, err := fsm.LictorKinds(a.State())
	var names []string
	for _, d := range lictorData {
		if kinds[d.kind] {
			names = append(names, d.name)
		}
	}
	if len(names) == 0 {
		return "", err
	}
	return "Consul can restore it, too, and will not use: " + strings.Join(names, ", "), nil
}

var snapshotRestoreCommand = &command{
	name:     "snapshot restore",
	args:     "FILE",
	synopsis: "Restore the servers' state from a file or a backup",
	about: "Replaces the servers' state with the state in a snapshot. Everything that was written after the snapshot was saved is lost, except tokens and policies. If the snapshot is damaged, nothing changes. " +
		"Use it to rebuild a cluster after a disaster.\n" +
		"If there is no such file, FILE may be \"latest\" or another name from snapshot list. The command then gets that backup from the servers, and asks before it restores it.",
	example:    "snapshot restore backup.snap\nsnapshot restore -identity=backup-key.txt latest",
	reaches:    theServers,
	values:     complete.Flags{"-identity": complete.PredictFiles("*")},
	positional: complete.PredictFiles("*"),
	takes:      oneOperand("Missing FILE argument"),
	define: func(fs *flag.FlagSet) action {
		o := &restoreOptions{}
		identityFlag(fs, &o.identity)
		fs.BoolVar(&o.yes, "yes", false, "Do not ask before a backup is restored.")
		return o.run
	},
}

type restoreOptions struct {
	identity string
	yes      bool
}

func (o *restoreOptions) run(in *invocation) int {
	name := in.args[0]
	var source io.ReadCloser
	switch file, err := os.Open(name); {
	case err == nil:
		source = file
		defer file.Close()
	case !errors.Is(err, os.ErrNotExist) || name != latestBackup && !backup.IsName(name):
		return in.fail("Error opening snapshot file: %s", err)
	}
	if source == nil {
		var err error
		if source, err = o.openBackup(in, name); errors.Is(err, errDeclined) {
			in.ui.Output("Nothing was changed.")
			return 1
		} else if err != nil {
			return in.fail("%s", err)
		}
		defer source.Close()
	} else if name == latestBackup && !asConsul {
		in.ui.Warn("Restoring the file ./latest, and not the newest backup of the servers")
	}
	snapshot, encrypted, err := decrypted(source, o.identity)
	if err != nil {
		return in.fail("Error reading snapshot: %s", err)
	}
	if !encrypted && o.identity != "" {
		in.ui.Warn("This snapshot is not encrypted, so -identity is not used")
	}
	if err := in.api().Snapshot().Restore(nil, snapshot); err != nil {
		return in.fail("Error restoring snapshot: %s", err)
	}
	return in.print("Restored snapshot")
}
