package agent

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strings"

	"github.com/posener/complete"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/trust/datadir"
	"lictor/command/cli"
	"lictor/internal/text/shell"
)

var initCommand = &cli.Command{
	Name:    "init",
	Summary: "Create a new cluster on its first server",
	Example: "init -config-dir=/etc/lictor.d\ninit -config-dir=/etc/lictor.d -restore=backup.snap -ca-key=ca-key.pem\n" +
		"init -config-dir=/etc/lictor.d -restore=latest -identity=backup-key.txt",
	About: "Creates the CA and gossip key for a new cluster in this server's data_dir. Run it once, on one server, with the same " +
		"flags as its agent. The agent can start before or after this command. All other agents join with a join token.\n" +
		"With -restore, the new cluster continues one that has lost all its servers. The command restores a snapshot into data_dir, " +
		"and opens no port. That also works for servers with their own certificates, or none.",
	UsualFlags: []string{"config-dir", "config-file", "data-dir", "server", "restore", "ca-key", "identity"},
	FlagValues: complete.Flags{"-restore": complete.PredictFiles("*"), "-ca-key": complete.PredictFiles("*"), "-identity": complete.PredictFiles("*")},
	Details: "The command fails and changes nothing if this server already belongs to a cluster or has a join token, or if a " +
		"server in retry_join is running. If you run it as root, the files belong to the owner of data_dir.",
	Define: func(fs *flag.FlagSet) cli.Action {
		flags := &config.Flags{AsConsul: cli.AsConsul}
		flags.Register(fs)
		restore := &restoreFlags{}
		restore.register(fs)
		return func(in *cli.Invocation) int {
			if in.Flags.NFlag() == 0 {
				return in.Fail("Specify this server's configuration, for example: %s init -config-dir=/etc/lictor.d", cli.Program)
			}
			if err := restore.check(in); err != nil {
				return in.Fail("%s", err)
			}
			clouds.BypassProxy()
			if err := flags.ReadEnvironment(in.Env.Getenv); err != nil {
				return in.Fail("%s", err)
			}
			cfg, err := config.Load(*flags)
			switch {
			case err != nil:
				return in.Fail("%s", err)
			case flags.Dev:
				return in.Fail("An agent with -dev creates its cluster automatically")
			case !cfg.Node.Server:
				return in.Fail("This is a client configuration. Run this command on a server")
			case restore.source != "":
				return restore.run(in, cfg)
			case cfg.Server.Authority.Off:
				return in.Fail("connect.enabled is false, which leaves the cluster without a CA. Remove that setting")
			}
			if err := becomeOwner(cfg); err != nil {
				return in.Fail("%s", err)
			}
			if err := agent.CreateCluster(in.Ctx, cfg, in.UI.Output); err != nil {
				return in.Fail("Error: %s", err)
			}
			return 0
		}
	},
}

// becomeOwner makes a process of root continue as the agent's user, and returns an error if it cannot use data_dir.
func becomeOwner(cfg *config.Config) error {
	if err := datadir.BecomeOwner(cfg.Node.DataDir); err != nil {
		return err
	}
	if advice := datadir.OwnerAdvice(cfg.Node.DataDir); advice != "" {
		return errors.New(advice)
	}
	return nil
}

// initCommandFor returns the command that creates a cluster for an agent with these files and folders of configuration. It does not
// repeat the agent's other flags, which may have secrets.
func initCommandFor(paths []string) string {
	words := []string{cli.Program, "init"}
	for _, path := range paths {
		name := "-config-file="
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			name = "-config-dir="
		}
		if abs, err := filepath.Abs(path); err == nil {
			path = abs
		}
		words = append(words, name+shell.Word(path))
	}
	return strings.Join(words, " ")
}

// hasOtherFlags reports whether the command line has other flags than those that name the configuration.
func hasOtherFlags(in *cli.Invocation) (found bool) {
	in.Flags.Visit(func(f *flag.Flag) { found = found || f.Name != "config-dir" && f.Name != "config-file" })
	return found
}
