package agent

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/trust"
	"lictor/command/cli"
	"lictor/command/cli/backupfile"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// restoreFlags are the flags of "init -restore".
type restoreFlags struct {
	source, identity, caKeyFile string
	newCA                       bool
}

func (f *restoreFlags) register(fs *flag.FlagSet) {
	fs.StringVar(&f.source, "restore", "", "Restore the snapshot or backup in this `file`. If there is no such file, it can be \"latest\" or "+
		"the name of a backup in the folder or bucket of the backup block.")
	backupfile.IdentityFlag(fs, &f.identity)
	fs.StringVar(&f.caKeyFile, "ca-key", "",
		"With -restore: take the CA from this `file`, a copy of the lost servers' authority/ca-key.pem. An encrypted backup needs none.")
	fs.BoolVar(&f.newCA, "new-ca", false, "With -restore: create a new CA, because the old key is lost or stolen. Each client needs a join token.")
}

// check returns an error if the flags do not fit together.
func (f *restoreFlags) check(in *cli.Invocation) error {
	for _, name := range []string{"restore", "identity", "ca-key", "new-ca"} {
		if in.Given(name) && f.source == "" {
			return fmt.Errorf("-%s needs the snapshot to restore: -restore=FILE", name)
		}
	}
	if f.newCA && f.caKeyFile != "" {
		return errors.New("-ca-key and -new-ca cannot be used together")
	}
	return nil
}

// run builds data_dir. It opens the operator's files first, because the owner of data_dir may have no right to read them.
func (f *restoreFlags) run(in *cli.Invocation, cfg *config.Config) int {
	source, err := f.open(in, cfg)
	if err != nil {
		return in.Fail("Error opening the snapshot: %s", err)
	}
	defer source.Close()
	file, err := backupfile.Read(source, f.identity)
	if err != nil {
		return in.Fail("Error reading the snapshot: %s", err)
	}
	options := trust.RestoreOptions{NewCA: f.newCA}
	switch {
	case f.caKeyFile != "":
		if options.CAKey, err = os.ReadFile(f.caKeyFile); err != nil { // the error omits the name, which may be the key itself
			return in.Fail("Error reading the -ca-key file: %s", errors.Unwrap(err))
		}
	case !f.newCA:
		options.CAKey = file.CAKey
	}
	if err := becomeOwner(cfg); err != nil {
		return in.Fail("%s", err)
	}
	restored, err := agent.RestoreCluster(in.Ctx, cfg, file.Archive, options)
	if err != nil {
		return in.Fail("Nothing was restored: %s", err)
	}
	reportRestored(in, cfg, restored)
	return 0
}

// open opens the file that -restore names, or else the backup.
func (f *restoreFlags) open(in *cli.Invocation, cfg *config.Config) (io.ReadCloser, error) {
	file, err := in.OpenInput(f.source)
	if !errors.Is(err, os.ErrNotExist) || !backupfile.IsName(f.source) {
		return file, err
	}
	chosen, file, err := backup.Open(in.Ctx, backup.Settings(cfg.Server.Backup), cfg.Node.Datacenter, f.source)
	if errors.Is(err, wire.ErrNoBackups) {
		return nil, fmt.Errorf("there is no file %s, and the configuration has no backup block", f.source)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.source, err)
	}
	in.UI.Output(fmt.Sprintf("Reading %s, made at %s", cli.Escape(chosen.Name), cli.SinceText(chosen.Time.Format(time.RFC3339), time.Now())))
	return file, nil
}

func reportRestored(in *cli.Invocation, cfg *config.Config, r agent.RestoredCluster) {
	in.UI.Output(fmt.Sprintf("Restored %s in datacenter %s, domain %s", plural.List([]string{
		plural.Count(r.Nodes, "node"), plural.Count(r.Services, "service"), plural.Count(r.Keys, "key"), plural.Count(r.Tokens, "ACL token"),
	}), cfg.Node.Datacenter, cfg.Node.Domain))
	if r.Datacenter != "" {
		in.UI.Warn("Warning: the snapshot is from another datacenter, " + cli.Escape(r.Datacenter))
	}
	if r.Unguarded {
		in.UI.Warn("Warning: acl.enabled is false, so anybody who reaches this server can read the secrets of the restored tokens")
	}
	isMember := r.Member != nil
	switch {
	case r.Origin == trust.SameCA:
		in.UI.Output("The key fits: the cluster keeps its CA")
	case r.Origin == trust.UnknownCA:
		in.UI.Warn("Warning: the snapshot does not have the CA of this key. That is fine if the key is newer than the snapshot. " +
			"Each client with a certificate from another CA needs a join token")
	case r.Origin == trust.NewCA && isMember:
		in.UI.Warn("Warning: the cluster has a new CA. Each client needs a join token, and programs need the new CA")
	case r.Origin == trust.NewCA:
		in.UI.Output("The cluster has a new CA. That matters only if services or agents with auto_encrypt have certificates from the old one")
	}
	if r.NewGossipKey != nil {
		in.UI.Output("The cluster has a new gossip key, because a thief may have the one in encrypt")
	}
	if r.UnknownGossipKey {
		in.UI.Warn("Warning: the gossip key in encrypt is not that of the snapshot. That is fine if it is newer")
	}
	switch hasJoinTokens := r.Plan == nil || r.Plan.Step >= wire.SecureSending; {
	case isMember && hasJoinTokens:
		in.UI.Output("Unless this is a rehearsal, start this server. To add another one: lictor join-token create -server")
	case isMember:
		in.UI.Output("Unless this is a rehearsal, start this server. Others can join when the encryption is complete: lictor secure")
	default:
		in.UI.Output("Unless this is a rehearsal, start this server, and then the others. They encrypt only as their configuration says")
	}
}
