package agent

import (
	"errors"
	"flag"
	"os"
	"slices"
	"strings"

	"github.com/posener/complete"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/httpapi"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/services/registry"
	"lictor/agent/trust/datadir"
	"lictor/command/cli"
)

var validateCommand = &cli.Command{
	Name:    "validate",
	Args:    "FILE_OR_FOLDER...",
	Summary: "Check configuration files",
	Example: "validate /etc/lictor.d",
	About: "Reads configuration files and folders as the agent does. It also finds errors that would otherwise show only when the " +
		"agent starts: certificates and keys that do not match, gossip keys of the wrong length, and addresses that this machine " +
		"does not have.\n" +
		"The exit status is 1 if the files contain an error or lack a required setting, such as data_dir. It is 2 if more settings are " +
		"needed for the agent to start on this machine or for a security setting to take effect. Files that contain another machine's " +
		"addresses cause a warning.",
	Positional: complete.PredictFiles("*"),
	Takes:      cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		quiet := fs.Bool("quiet", false, "Print nothing if the configuration is valid, not even warnings.")
		partial := fs.Bool("partial", cli.AsConsul,
			"Do not fail if the agent needs more settings to start here. Use it if flags or other files supply them, or if "+
				"the files are for another machine.")
		format := fs.String("config-format", "", "Read every file as this `format`, regardless of its name: hcl or json.")
		return func(in *cli.Invocation) int {
			if len(in.Args) == 0 {
				return in.Fail("Must specify at least one config file or directory")
			}
			switch *format {
			case "", "hcl", "json":
			default:
				return in.Fail("-config-format must be either 'hcl' or 'json'")
			}
			load := config.LoadPaths
			if *partial && in.Given("partial") { // "consul validate" alone refuses files without data_dir, as Consul does
				load = config.LoadPart
			}
			cfg, warnings, err := loadAndCheck(load, in.Args, *format)
			if err == nil { // an agent would start, and report that its backups fail
				err = backup.CheckBucket(in.Ctx, backup.Settings(cfg.Server.Backup))
			}
			// cfg.Unprotected has the warnings about protections that the files ask for, and that need more settings to take
			// effect. Without -partial, these warnings are an error.
			lacksProtection := err == nil && len(cfg.Unprotected) > 0 && !*partial
			if lacksProtection { // these warnings are printed below, as the error
				warnings = slices.DeleteFunc(warnings, func(w string) bool { return slices.Contains(cfg.Unprotected, w) })
			}
			if !*quiet {
				for _, w := range warnings {
					in.UI.Warn("==> WARNING: " + w)
				}
			}
			if err != nil {
				if errors.Is(err, config.ErrIncomplete) {
					return in.Fail("Config validation failed: %s\nIf flags or other files supply the missing settings, use -partial.", err)
				}
				return in.Fail("Config validation failed: %s", err)
			}
			if lacksProtection {
				in.Fail("Config validation failed: an agent would run without a protection that the files ask for: %s\n"+
					"If flags or other files supply the missing settings, use -partial.", strings.Join(cfg.Unprotected, "\n"))
				return 2
			}
			// The files have no error. They may still lack settings that an agent needs to start (cfg.Missing), or name the
			// addresses of another machine.
			waitsFor, err := checkFirstStart(cfg, in.Args)
			if err != nil {
				cfg.Missing = append(cfg.Missing, err.Error())
			}
			if err := registry.CheckServicesExist(cfg.Node.DataDir, cfg.Services, cfg.Checks); err != nil {
				cfg.Missing = append(cfg.Missing, err.Error())
			}
			verdict := "Configuration is valid!"
			forAnotherMachine := config.ForAnotherMachine(cfg)
			switch {
			case cli.AsConsul && *partial: // the program was called as "consul": keep Consul's verdict, because scripts search for its text
			case forAnotherMachine:
				verdict = "Configuration is valid for another machine, but not for this one."
			case len(cfg.Missing) > 0 && *partial:
				verdict = "Configuration is valid, but not complete."
			case len(cfg.Missing) > 0:
				in.Fail("Config validation failed: an agent would not start on this machine: %s\n"+
					"If flags or other files supply these settings, or if the files are for another machine, use -partial.",
					strings.Join(cfg.Missing, "\n"))
				return 2
			}
			if !*quiet {
				for _, m := range cfg.Missing {
					in.UI.Warn("==> WARNING: an agent would not start on this machine: " + m)
				}
				if waitsFor != "" {
					in.UI.Warn("==> On its first start, the agent waits for " + waitsFor)
				}
				in.UI.Output(verdict)
			}
			return 0
		}
	},
}

// loadAndCheck loads the configuration, and runs the checks that an agent runs at its start. It stops at the first error, and
// then returns the warnings so far.
func loadAndCheck(
	load func([]string, string) (*config.Config, error), paths []string, format string,
) (cfg *config.Config, warnings []string, err error) {
	cfg, err = load(paths, format)
	if cfg != nil {
		warnings = cfg.Warnings
	}
	if err != nil {
		return cfg, warnings, err
	}
	machineWarnings, err := config.CheckMachine(cfg)
	warnings = append(warnings, machineWarnings...)
	if err != nil {
		return cfg, warnings, err
	}
	endpointWarnings, err := httpapi.CheckBlocked(cfg.HTTP.BlockEndpoints, cfg.HTTP.UIPath)
	warnings = append(warnings, endpointWarnings...)
	if err != nil {
		return cfg, warnings, err
	}
	return cfg, append(warnings, dataDirWarnings(cfg.Node.DataDir)...), nil
}

// checkFirstStart says what an agent that has to create or join a cluster would wait for, or why it would stop. It finds nothing if the
// agent is a member already, or if this user may not look into data_dir.
func checkFirstStart(cfg *config.Config, paths []string) (waitsFor string, err error) {
	if _, err := os.Stat(config.MembershipFile(cfg.Node.DataDir)); !errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return agent.CheckEnroll(cfg, initCommandFor(paths))
}

// dataDirWarnings names a symlink in data_dir that the agent would refuse, or a file that it could not open. These are only warnings:
// both depend on the user that the agent runs as, and this command can only guess that user.
func dataDirWarnings(dataDir string) []string {
	if dataDir == "" {
		return nil
	}
	const prefix = "an agent may not start: data_dir: "
	if advice := datadir.CheckOwners(dataDir); advice != "" {
		return []string{prefix + advice}
	}
	if err := datadir.CheckLinks(dataDir); err != nil {
		return []string{prefix + err.Error()}
	}
	return nil
}
