package command

import (
	"bufio"
	"crypto/fips140"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	agefile "filippo.io/age"

	"lictor/rpc/wire"
)

// latestBackup is the argument of snapshot restore that means the newest backup.
const latestBackup = "latest"

var snapshotListCommand = &command{
	name:     "snapshot list",
	synopsis: "List the backups that the servers have made",
	about:    "Lists the backups of this datacenter in the bucket, or in the folders of all servers, the newest first. The servers need a backup block in their configuration.",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		asJSON := fs.Bool("json", false, "Print the answer of the HTTP API.")
		return func(in *invocation) int {
			list, err := in.listBackups()
			if err != nil {
				return in.fail("%s", err)
			}
			if *asJSON {
				return in.printJSON(list, 2)
			}
			return in.print(backupsText(list, time.Now()))
		}
	},
}

// listBackups asks the leader.
func (in *invocation) listBackups() (list *wire.BackupList, err error) {
	if _, err := in.api().Raw().Query("/v1/snapshot/backups", &list, nil); err != nil {
		return nil, fmt.Errorf("Error listing the backups: %w", err)
	}
	for _, why := range list.Missing {
		in.ui.Warn("The list lacks the backups of " + clean(why))
	}
	return list, nil
}

func backupsText(list *wire.BackupList, now time.Time) string {
	if len(list.Backups) == 0 {
		return "There is no backup of this datacenter in " + clean(list.Place)
	}
	rows := [][]string{{"Name", "Made", "Index", "Size", "By", "Where"}}
	for _, b := range list.Backups {
		where := list.Place
		if len(b.Servers) > 0 {
			where = strings.Join(b.Servers, ", ")
		}
		rows = append(rows, []string{
			clean(b.Name), sinceText(b.Time.Format(time.RFC3339), now), strconv.FormatUint(b.Index, 10), byteText(int(b.Size)), madeBy(list, b), clean(where),
		})
	}
	if list.Latest == "" {
		return wideTable(rows) + "\n\nNone counts as the latest, because " + clean(list.NoLatest)
	}
	return wideTable(rows) + "\n\nThe latest is " + clean(list.Latest)
}

func madeBy(list *wire.BackupList, b wire.Backup) string {
	if b.Cluster == list.Cluster {
		return "this cluster"
	}
	return "another cluster"
}

var errDeclined = errors.New("the user has said no")

// openBackup asks the user whether to restore a backup, and then starts its download.
func (o *restoreOptions) openBackup(in *invocation, name string) (io.ReadCloser, error) {
	list, err := in.listBackups()
	if err != nil {
		return nil, err
	}
	if name == latestBackup {
		if name = list.Latest; name == "" {
			return nil, fmt.Errorf("No backup counts as the latest, because %s. To restore one, give its name from: %s snapshot list", clean(list.NoLatest), program)
		}
	}
	i := slices.IndexFunc(list.Backups, func(b wire.Backup) bool { return b.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("There is no file and no backup with the name %s. To see the backups: %s snapshot list", name, program)
	}
	b := list.Backups[i]
	if b.Encrypted && o.identity == "" {
		return nil, fmt.Errorf("Error restoring %s: %w", clean(name), errNoIdentity)
	}
	in.ui.Output(fmt.Sprintf("%s was made by %s at %s.", clean(name), madeBy(list, b), sinceText(b.Time.Format(time.RFC3339), time.Now())))
	if !o.yes && !in.confirm("Replace the servers' state with it? What was written since is lost.") {
		return nil, errDeclined
	}
	query := url.Values{}
	if dc := in.api().conf.Datacenter; dc != "" {
		query.Set("dc", dc)
	}
	resp, err := in.api().plainAPI().Open(in.ctx, "/v1/snapshot/backup/"+name, query.Encode())
	if err != nil {
		return nil, fmt.Errorf("Error reading the backup: %w", err)
	}
	return resp.Body, nil
}

func identityFlag(fs *flag.FlagSet, path *string) {
	fs.StringVar(path, "identity", "", "Decrypt an encrypted backup with the private key in this `file`, as age-keygen writes it. The key is not sent to the agent.")
}

var errNoIdentity = errors.New("it is encrypted: give the file with the private key as -identity=FILE")

// ageMagic begins each file that age has encrypted.
const ageMagic = "age-encryption.org/"

// decrypted returns the archive in r, and whether it was encrypted.
func decrypted(r io.Reader, identityFile string) (_ io.Reader, encrypted bool, err error) {
	in := bufio.NewReader(r)
	if head, _ := in.Peek(len(ageMagic)); string(head) != ageMagic {
		return in, false, nil
	}
	if fips140.Enabled() {
		return nil, true, errors.New("it is encrypted with age, which FIPS 140-3 mode excludes: run this command with GODEBUG=fips140=off")
	}
	if identityFile == "" {
		return nil, true, errNoIdentity
	}
	// Neither error has its cause, which would show a key that was given in place of a file, or a part of one.
	keys, err := os.Open(identityFile)
	if err != nil {
		return nil, true, fmt.Errorf("open the file of -identity: %w", errors.Unwrap(err))
	}
	defer keys.Close()
	identities, err := agefile.ParseIdentities(keys)
	if err != nil {
		return nil, true, fmt.Errorf("%s is not a file with private keys of age, whose lines begin with AGE-SECRET-KEY-", identityFile)
	}
	plain, err := agefile.Decrypt(in, identities...)
	if _, ok := errors.AsType[*agefile.NoIdentityMatchError](err); ok {
		err = fmt.Errorf("it is encrypted to another key than those in %s", identityFile)
	}
	return plain, true, err
}
