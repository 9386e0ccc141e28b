package command

import (
	"flag"
	"strings"

	"github.com/posener/complete"

	"lictor/agent/config"
)

var validateCommand = &command{
	name:     "validate",
	args:     "FILE_OR_FOLDER...",
	synopsis: "Check configuration files",
	example:  "validate /etc/lictor.d",
	about: "Reads configuration files and folders as the agent does. It also finds errors that would otherwise show only when the agent starts: " +
		"certificates and keys that do not match, gossip keys of a wrong length, and addresses that this machine does not have.\n" +
		"The exit status is 1 if the files have an error, and 2 if the agent needs more settings to start on this machine. Files that name the addresses of another machine give a warning.",
	positional: complete.PredictFiles("*"),
	takes:      anyNumber,
	define: func(fs *flag.FlagSet) action {
		quiet := fs.Bool("quiet", false, "Print nothing if the configuration is valid, not even warnings.")
		partial := fs.Bool("partial", asConsul, "Do not fail if the agent needs more settings to start here. Use it if flags or other files have them, or if the files are for another machine.")
		format := fs.String("config-format", "", "Read every file as this `format`, whatever its name: hcl or json.")
		return func(in *invocation) int {
			if len(in.args) == 0 {
				return in.fail("Must specify at least one config file or directory")
			}
			switch *format {
			case "", "hcl", "json":
			default:
				return in.fail("-config-format must be either 'hcl' or 'json'")
			}
			cfg, err := config.LoadPaths(in.args, *format)
			var warnings []string
			if cfg != nil {
				warnings = cfg.Warnings
			}
			if err == nil {
				var more []string
				more, err = config.CheckMachine(cfg)
				warnings = append(warnings, more...)
			}
			if !*quiet {
				for _, w := range warnings {
					in.ui.Warn("==> WARNING: " + w)
				}
			}
			if err != nil {
				return in.fail("Config validation failed: %s", err)
			}
			verdict, elsewhere := "Configuration is valid!", config.ForAnotherMachine(cfg)
			switch {
			case asConsul && *partial: // scripts search for the text
			case elsewhere:
				verdict = "Configuration is valid for another machine, but not for this one."
			case len(cfg.Missing) > 0 && *partial:
				verdict = "Configuration is valid, but not complete."
			case len(cfg.Missing) > 0:
				in.fail("Config validation failed: an agent would not start on this machine: %s\nIf flags or other files have these settings, or if the files are for another machine, give -partial.", strings.Join(cfg.Missing, "\n"))
				return 2
			}
			if !*quiet {
				for _, m := range cfg.Missing {
					in.ui.Warn("==> WARNING: an agent would not start on this machine: " + m)
				}
				in.ui.Output(verdict)
			}
			return 0
		}
	},
}
