package operator

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/agent/server/snapshots/backup"
	"lictor/command/cli"
	"lictor/command/cli/backupfile"
	"lictor/rpc/wire"
)

// The servers can save snapshots on a schedule; these are called backups. This file lists the backups, and downloads one for
// "snapshot restore".

var snapshotListCommand = &cli.Command{
	Name:    "snapshot list",
	Summary: "List the servers' automatic backups",
	About: "Lists this datacenter's backups in the bucket, or in the folders of all servers, newest first. The servers need " +
		"a backup block in their configuration.",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		asJSON := fs.Bool("json", false, "Print the HTTP API response.")
		return func(in *cli.Invocation) int {
			list, err := listBackups(in)
			if err != nil {
				return in.Fail("%s", err)
			}
			if *asJSON {
				return in.PrintJSON(list, 2)
			}
			return in.Print(backupsText(list, time.Now()))
		}
	},
}

// listBackups asks the leader for the backups of the datacenter. It warns if the list is incomplete.
func listBackups(in *cli.Invocation) (list *wire.BackupList, err error) {
	if _, err := in.API().Raw().Query("/v1/snapshot/backups", &list, nil); err != nil {
		return nil, fmt.Errorf("Error listing the backups: %w", err)
	}
	for _, why := range list.Missing {
		in.UI.Warn("The list is missing the backups of " + cli.Escape(why))
	}
	return list, nil
}

func backupsText(list *wire.BackupList, now time.Time) string {
	if len(list.Backups) == 0 {
		return "There are no backups of this datacenter in " + cli.Escape(list.Place)
	}
	rows := [][]string{{"Name", "Made", "Index", "Size", "By", "Where"}}
	for _, b := range list.Backups {
		where := list.Place
		if len(b.Servers) > 0 {
			where = strings.Join(b.Servers, ", ")
		}
		rows = append(rows, []string{
			cli.Escape(b.Name), cli.SinceText(b.Time.Format(time.RFC3339), now),
			strconv.FormatUint(b.Index, 10), cli.ByteText(int(b.Size)), madeBy(list, b), cli.Escape(where),
		})
	}
	if list.Latest == "" {
		return cli.WideTable(rows) + "\n\nCannot tell which backup is the latest, because " + cli.Escape(list.NoLatest)
	}
	return cli.WideTable(rows) + "\n\nThe latest is " + cli.Escape(list.Latest)
}

func madeBy(list *wire.BackupList, b wire.Backup) string {
	if b.Cluster == list.Cluster {
		return "this cluster"
	}
	return "another cluster"
}

var errDeclined = errors.New("the user declined")

// openBackup asks the user whether to restore a backup, and then starts its download.
func (o *restoreOptions) openBackup(in *cli.Invocation, name string) (io.ReadCloser, error) {
	list, err := listBackups(in)
	if err != nil {
		return nil, err
	}
	if name == backup.Latest {
		name = list.Latest
		if name == "" {
			return nil, fmt.Errorf("Cannot tell which backup is the latest, because %s. To restore one, use its name from: %s "+
				"snapshot list",
				cli.Escape(list.NoLatest), cli.Program)
		}
	}
	i := slices.IndexFunc(list.Backups, func(b wire.Backup) bool { return b.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("There is no file or backup named %s. To see the backups: %s snapshot list", name, cli.Program)
	}
	b := list.Backups[i]
	if b.Encrypted && o.identity == "" {
		return nil, fmt.Errorf("Error restoring %s: %w", cli.Escape(name), backupfile.ErrNoIdentity)
	}
	in.UI.Output(fmt.Sprintf("%s was made by %s at %s.", cli.Escape(name), madeBy(list, b),
		cli.SinceText(b.Time.Format(time.RFC3339), time.Now())))
	question := "Replace the servers' state with it? Everything written since then will be lost."
	if o.acl || b.Cluster != list.Cluster {
		question += " ACL tokens that were deleted since then may work again."
	}
	if !o.yes && !in.Confirm(question) {
		return nil, errDeclined
	}
	query := url.Values{}
	if dc := in.API().Config.Datacenter; dc != "" {
		query.Set("dc", dc)
	}
	resp, err := in.API().RawAPI().Open(in.Ctx, "/v1/snapshot/backup/"+name, query.Encode())
	if err != nil {
		return nil, fmt.Errorf("Error reading the backup: %w", err)
	}
	return backupDownload{resp.Body}, nil
}

// backupDownload explains a download that breaks off. The agent cannot send the reason after its response has begun.
type backupDownload struct{ io.ReadCloser }

func (d backupDownload) Read(p []byte) (int, error) {
	n, err := d.ReadCloser.Read(p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("the download of the backup broke off: check the bucket or folder that has it, and the logs of the servers")
	}
	return n, err
}
