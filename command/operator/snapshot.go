package operator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/snapshots/backup"
	"lictor/command/cli"
	"lictor/command/cli/backupfile"
	"lictor/internal/atomicfile"
)

var snapshotSaveCommand = &cli.Command{
	Name:    "snapshot save",
	Args:    "FILE",
	Summary: "Save the servers' state to a file",
	About: "Saves the servers' state (nodes, services, checks, keys, sessions and ACLs) to a file, and verifies the file. It " +
		"replaces an existing FILE, but only after the new snapshot is verified. The snapshot contains every value of the KV store " +
		"and the secret of every ACL token, so only the file's owner can read it. It does not contain the gossip key or the private " +
		"key of the cluster's own CA. FILE can be a named pipe, or - for standard output. Consul can restore the snapshot too; the " +
		"command lists any data that only Lictor uses.",
	Details: "With -stale, a server saves its state even without a leader. After a crash it refuses until there is a leader, " +
		"because it could lack acknowledged writes.\n\n" +
		"A snapshot is an archive of meta.json, state.bin and SHA256SUMS. If FILE is a symlink, it must belong to you or to " +
		"root.",
	Example:    "snapshot save backup.snap\nsnapshot save -stale -append-filename=version,dc backup.snap",
	Reaches:    cli.TheServers,
	Positional: complete.PredictFiles("*"),
	Takes:      cli.OneOperand("Missing FILE argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		nameParts := fs.String("append-filename", "",
			"Add these `parts`, separated by commas, to the file name before its extension: version, dc, node, status.")
		return func(in *cli.Invocation) int {
			output, err := snapshotOutput(in, *nameParts)
			if err != nil {
				return in.Fail("Error naming the snapshot: %s", err)
			}
			saved := savedSnapshot{client: in.API(), query: in.QueryOptions()}
			if output.IsStream {
				err = in.Stream(output, saved.sendTo)
			} else if err = saved.replace(output.Path); err == nil {
				in.WarnIfExposed(output.Path)
			}
			if err != nil {
				return in.Fail("Error saving snapshot: %s", err)
			}
			in.UI.Output(fmt.Sprintf("Saved and verified snapshot to index %d", saved.index))
			if saved.notes != "" && !cli.AsConsul {
				in.UI.Output(saved.notes)
			}
			meta := saved.meta
			// With -stale, warn how old the snapshot may be. If the program was called as consul, warn only if there is no
			// leader, because scripts for Consul may read standard error together with the output.
			staysQuiet := meta.KnownLeader && cli.AsConsul
			if in.Stale && !staysQuiet {
				in.UI.Warn(snapshotAge(meta))
			}
			return 0
		}
	},
}

// snapshotOutput returns where snapshot save writes. nameParts is the value of -append-filename.
func snapshotOutput(in *cli.Invocation, nameParts string) (cli.OutputFile, error) {
	name := in.Args[0]
	if nameParts != "" {
		if output, _ := in.FindOutput(name); output.IsStream {
			return output, fmt.Errorf("-append-filename needs a regular file, and %s is not one", name)
		}
		var err error
		if name, err = appendNameParts(in.API(), name, strings.Split(nameParts, ",")); err != nil {
			return cli.OutputFile{}, err
		}
	}
	output, err := in.FindResultOutput(name)
	if output.IsStdout {
		in.ReserveStdout()
	}
	if output.IsStdout && in.Env.OnTerminal {
		err = errors.New("cannot write a snapshot to a terminal: redirect the output, or specify a file name")
	}
	return output, err
}

// snapshotAge says how out of date a snapshot may be that was saved with -stale.
func snapshotAge(m *api.QueryMeta) string {
	if m.KnownLeader {
		return fmt.Sprintf("The server that saved the snapshot last heard from the leader %s ago", m.LastContact)
	}
	return fmt.Sprintf("There is no leader. The server that saved the snapshot last heard from a leader %s ago, so later "+
		"writes are not in the snapshot",
		m.LastContact)
}

// appendNameParts adds parts such as the agent's version to a file's name, before its extension.
func appendNameParts(c *cli.HTTPClient, path string, parts []string) (string, error) {
	self, err := c.Agent().Self()
	if err != nil {
		return "", err
	}
	ext := filepath.Ext(path)
	name := strings.TrimSuffix(path, ext)
	for _, part := range parts {
		var value string
		switch part {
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
			return "", fmt.Errorf("unknown part %q: use version, dc, node or status", part)
		}
		if value == "" || strings.ContainsAny(value, `/\`) {
			return "", fmt.Errorf("the agent's %s %q cannot be part of a file name", part, value)
		}
		name += "-" + value
	}
	return name + ext, nil
}

// savedSnapshot is the state of one run of snapshot save.
type savedSnapshot struct {
	client *cli.HTTPClient
	query  *api.QueryOptions

	// receive sets these.
	meta  *api.QueryMeta
	index uint64
	notes string // see snapshotNotes
}

// receive writes a new snapshot to file, and verifies it.
func (s *savedSnapshot) receive(file *os.File) error {
	body, meta, err := s.client.Snapshot().Save(s.query)
	if err != nil {
		return err
	}
	defer body.Close()
	size, err := io.Copy(file, body)
	if err != nil {
		return fmt.Errorf("receive the snapshot: %w", err)
	}
	var kinds map[string]bool
	var kindsErr error
	scanned, err := archive.Scan(io.NewSectionReader(file, 0, size), func(state io.Reader) error {
		kinds, kindsErr = fsm.LictorKinds(state)
		_, err := io.Copy(io.Discard, state)
		return err
	})
	if err == nil && scanned.Shared { // LictorKinds reads only the format that Consul can restore
		err = kindsErr
	}
	if err != nil {
		return fmt.Errorf("verify the snapshot: %w", err)
	}
	s.meta, s.index, s.notes = meta, scanned.Index, snapshotNotes(scanned.Shared, kinds)
	return nil
}

// replace receives the snapshot in a temporary file, and renames that to path.
func (s *savedSnapshot) replace(path string) error {
	dir, name := filepath.Split(path)
	dir = cmp.Or(dir, ".")
	file, err := os.CreateTemp(dir, name+".*.unverified")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	if err := s.receive(file); err != nil {
		return err
	}
	if err := errors.Join(file.Sync(), file.Close()); err != nil {
		return err
	}
	return errors.Join(os.Rename(file.Name(), path), atomicfile.SyncDir(dir))
}

// sendTo receives and verifies the snapshot in a temporary file, and then copies the file to w. So w never gets a part of a
// damaged snapshot. Except on Windows, the file is unlinked at once.
func (s *savedSnapshot) sendTo(w io.Writer) error {
	file, err := os.CreateTemp("", "lictor-snapshot-*.tmp")
	if err != nil {
		return err
	}
	// Windows cannot remove an open file, so there it is removed at the end.
	if os.Remove(file.Name()) != nil {
		defer os.Remove(file.Name())
	}
	defer file.Close()
	if err := s.receive(file); err != nil {
		return err
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	_, err = io.Copy(w, file)
	return err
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

// lacksCAKey is the line for a snapshot that has the certificate of the cluster's own CA.
const lacksCAKey = "The snapshot does not contain that CA's private key. If agents have certificates from it, also keep a " +
	"copy of a server's DATA_DIR/authority/ca-key.pem"

// snapshotNotes returns lines that say whether Consul can restore a snapshot, which data Consul would not use, and what the
// snapshot lacks. It returns "" if there is nothing to say.
func snapshotNotes(consulCanRestore bool, kinds map[string]bool) string {
	if !consulCanRestore {
		return "Consul cannot restore this snapshot: upgrade all servers of this cluster, and save it again"
	}
	var names []string
	for _, d := range lictorData {
		if kinds[d.kind] {
			names = append(names, d.name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	notes := "Consul can also restore this snapshot, but will not use: " + strings.Join(names, ", ")
	if kinds["ca"] {
		notes += "\n" + lacksCAKey
	}
	return notes
}

var snapshotRestoreCommand = &cli.Command{
	Name:    "snapshot restore",
	Args:    "FILE",
	Summary: "Restore the servers' state from a file or a backup",
	About: "Replaces the servers' state with the state in a snapshot. Everything that was written after the snapshot was saved is " +
		"lost. If the snapshot is damaged, nothing changes.\n" +
		"The cluster keeps its current tokens and policies, unless you pass -acl. The first restore from another cluster replaces them, " +
		"and so does every restore while the leader runs Consul. The command reports what it did not restore.\n" +
		"FILE can be - for standard input. If there is no such file, FILE can be \"latest\" or another name from snapshot list. " +
		"The command then downloads that backup from the servers, and asks for confirmation before restoring it.",
	Example:    "snapshot restore backup.snap\nsnapshot restore -identity=backup-key.txt latest",
	Reaches:    cli.TheServers,
	FlagValues: complete.Flags{"-identity": complete.PredictFiles("*")},
	Positional: complete.PredictFiles("*"),
	Takes:      cli.OneOperand("Missing FILE argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &restoreOptions{}
		backupfile.IdentityFlag(fs, &o.identity)
		fs.BoolVar(&o.acl, "acl", false,
			"Also restore tokens, policies, roles, auth methods and binding rules. Deleted tokens work again, and newer ones "+
				"are lost, possibly including yours.")
		fs.BoolVar(&o.yes, "yes", false, "Do not ask for confirmation before restoring a backup.")
		return o.run
	},
}

type restoreOptions struct {
	identity string // the file with the private key for an encrypted backup
	yes, acl bool
}

// open opens the file with this name. If there is no such file and the name may be that of a backup, open asks the user, and
// downloads the backup from the servers. If that fails or the user declines, open prints why, and returns false.
func (o *restoreOptions) open(in *cli.Invocation, name string) (source io.ReadCloser, ok bool) {
	file, err := in.OpenInput(name)
	if err == nil {
		if name == backup.Latest && !cli.AsConsul {
			in.UI.Warn("Restoring the file ./latest, not the servers' newest backup")
		}
		return file, true
	}
	if mayBeBackup := errors.Is(err, os.ErrNotExist) && backupfile.IsName(name); !mayBeBackup {
		in.Fail("Error opening snapshot file: %s", err)
		return nil, false
	}
	download, err := o.openBackup(in, name)
	if errors.Is(err, errDeclined) {
		in.UI.Output("Nothing was changed.")
	} else if err != nil {
		in.Fail("%s", err)
	}
	return download, err == nil
}

// run restores the file or the backup that the argument names.
func (o *restoreOptions) run(in *cli.Invocation) int {
	source, ok := o.open(in, in.Args[0])
	if !ok {
		return 1
	}
	defer source.Close()
	file, err := backupfile.Read(source, o.identity)
	if err != nil {
		return in.Fail("Error reading snapshot: %s", err)
	}
	if !file.Encrypted && o.identity != "" {
		in.UI.Warn("This snapshot is not encrypted, so -identity is not used")
	}
	ctx := context.Background()
	if o.acl {
		ctx = cli.WithParameter("acl")
	}
	var responseHeader http.Header
	if err := in.API().Snapshot().Restore(new(api.WriteOptions).WithContext(cli.WithResponseHeader(ctx, &responseHeader)), file.Archive); err != nil {
		return in.Fail("Error restoring snapshot: %s", err)
	}
	in.UI.Output("Restored snapshot")
	for _, note := range restoreNotes(responseHeader) {
		in.UI.Warn(note)
	}
	return 0
}
