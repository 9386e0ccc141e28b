package command

import (
	"bufio"
	"context"
	"crypto/fips140"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	agefile "filippo.io/age"
	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// latestBackup is the argument of snapshot restore that means the newest backup.
const latestBackup = "latest"

func snapshotListCommand() *command {
	return &command{
		name:        "snapshot list",
		synopsis:    "List the backups that the servers have made",
		about:       "Lists the backups of this datacenter in the bucket, or in the folders of all servers, the newest first. The servers need a backup block in their configuration.",
		example:     "snapshot list",
		usesAPI:     true,
		picksServer: true,
		define: func(fs *flag.FlagSet) action {
			asJSON := fs.Bool("json", false, "Print the answer of the HTTP API.")
			return func(ctx context.Context, in *invocation) int {
				if len(in.args) > 0 {
					return in.misuse("Too many arguments (expected 0, got %d)", len(in.args))
				}
				c, ok := in.api(ctx)
				if !ok {
					return 1
				}
				defer c.Close()
				list, ok := in.listBackups(c)
				if !ok {
					return 1
				}
				if *asJSON {
					return in.printJSON(list)
				}
				in.ui.Output(backupsText(list, time.Now()))
				return 0
			}
		},
	}
}

// listBackups asks the leader. If it fails, it prints why, and ok is false.
func (in *invocation) listBackups(c *httpClient) (list *wire.BackupList, ok bool) {
	if _, err := c.api.Raw().Query("/v1/snapshot/backups", &list, nil); err != nil {
		in.fail("Error listing the backups: %s", c.explain(err))
		return nil, false
	}
	for _, why := range list.Missing {
		in.ui.Warn("The list lacks the backups of " + clean(why))
	}
	return list, true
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

// openBackup asks the user whether to restore a backup, and then starts its download. If it does not, it prints why, and
// returns nil.
func (o *restoreOptions) openBackup(in *invocation, c *httpClient, name string) io.ReadCloser {
	list, ok := in.listBackups(c)
	if !ok {
		return nil
	}
	if name == latestBackup {
		if name = list.Latest; name == "" {
			in.fail("No backup counts as the latest, because %s. To restore one, give its name from: %s snapshot list", clean(list.NoLatest), program)
			return nil
		}
	}
	i := slices.IndexFunc(list.Backups, func(b wire.Backup) bool { return b.Name == name })
	if i < 0 {
		in.fail("There is no file and no backup with the name %s. To see the backups: %s snapshot list", name, program)
		return nil
	}
	b := list.Backups[i]
	if b.Encrypted && o.identity == "" {
		in.fail("Error restoring %s: %s", clean(name), errNoIdentity)
		return nil
	}
	in.ui.Output(fmt.Sprintf("%s was made by %s at %s.", clean(name), madeBy(list, b), sinceText(b.Time.Format(time.RFC3339), time.Now())))
	if !o.yes {
		fmt.Fprint(in.env.stdout, "Replace the servers' state with it? What was written since is lost. [y/N] ")
		line, _ := bufio.NewReader(in.env.stdin).ReadString('\n')
		if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
			in.ui.Output("Nothing was changed.")
			return nil
		}
	}
	body, err := c.download("/v1/snapshot/backup/" + name)
	if err != nil {
		in.fail("Error reading the backup: %s", c.explain(err))
		return nil
	}
	return body
}

// download returns the body of an answer, which the caller closes. The API's client can only decode JSON.
func (c *httpClient) download(path string) (io.ReadCloser, error) {
	u := url.URL{Scheme: c.conf.Scheme, Host: c.conf.Address, Path: c.conf.PathPrefix + path}
	if c.conf.Datacenter != "" {
		u.RawQuery = url.Values{"dc": {c.conf.Datacenter}}.Encode()
	}
	req, err := http.NewRequest(http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, err
	}
	if c.conf.Token != "" {
		req.Header.Set("X-Consul-Token", c.conf.Token)
	}
	if auth := c.conf.HttpAuth; auth != nil {
		req.SetBasicAuth(auth.Username, auth.Password)
	}
	resp, err := c.conf.HttpClient.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
		return nil, api.StatusError{Code: resp.StatusCode, Body: strings.TrimSpace(string(text))}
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
