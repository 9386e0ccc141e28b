package command

import (
	"flag"
	"os"
	"strings"

	"github.com/posener/complete"

	"lictor/rpc/wire"
)

// completionScripts are the lines that turn on completion in a shell. %s is this program's
// path.
var completionScripts = map[string]string{
	"bash": "complete -o nospace -C %s " + program,
	"zsh":  "autoload -U +X bashcompinit && bashcompinit\ncomplete -o nospace -C %s " + program,
	"fish": "function __complete_" + program + "\n" +
		"    set -lx COMP_LINE (commandline -cp)\n" +
		"    test -z (commandline -ct)\n" +
		"    and set COMP_LINE \"$COMP_LINE \"\n" +
		"    %s\n" +
		"end\n" +
		"complete -f -c " + program + " -a \"(__complete_" + program + ")\"",
}

var completionCommand = &command{
	name:     "completion",
	args:     "bash|zsh|fish",
	synopsis: "Print a script that completes commands in your shell",
	example:  "completion bash > /etc/bash_completion.d/" + program,
	about: "Prints a script for your shell that completes this program's commands and flags and, if an agent answers, the names of nodes, services and keys. To use it in this shell:\n" +
		"  eval \"$(" + program + " completion bash)\"\n" +
		"  " + program + " completion fish | source\n" +
		program + " -autocomplete-install adds the script to your shell's start file, and " + program + " -autocomplete-uninstall removes it.",
	positional: complete.PredictSet("bash", "zsh", "fish"),
	takes:      between(1, 1, "Give one shell: bash, zsh or fish"),
	run: func(in *invocation) int {
		script, ok := completionScripts[in.args[0]]
		if !ok {
			return in.misuse("Unknown shell %q: give bash, zsh or fish", in.args[0])
		}
		self, err := os.Executable()
		if err != nil {
			return in.fail("Error finding this program's path: %s", err)
		}
		return in.printf(script, wire.ShellWord(self))
	},
}

// AutocompleteArgs completes positional arguments.
func (c *command) AutocompleteArgs() complete.Predictor {
	return complete.PredictFunc(c.predictArgument)
}

// commonValues are the values of flags that several commands have.
var commonValues = map[string][]string{
	"format":        {"pretty", "json"},
	"config-format": {"hcl", "json"},
	"log-level":     {"TRACE", "DEBUG", "INFO", "WARN", "ERROR"},
}

// AutocompleteFlags completes flags and their values.
func (c *command) AutocompleteFlags() complete.Flags {
	_, in := c.parser()
	all := complete.Flags{}
	in.fs.VisitAll(func(f *flag.Flag) {
		switch p, ok := c.values["-"+f.Name]; {
		case ok:
			all["-"+f.Name] = p
		case commonValues[f.Name] != nil:
			all["-"+f.Name] = complete.PredictSet(commonValues[f.Name]...)
		case c.names["-"+f.Name] != nil:
			all["-"+f.Name] = c.predictNames(c.names["-"+f.Name])
		case f.Name == "datacenter" && c.reaches != 0:
			all["-"+f.Name] = c.predictNames(datacenterNames)
		case isBool(f):
			all["-"+f.Name] = complete.PredictNothing
		case strings.HasSuffix(f.Name, "-file"), f.Name == "client-cert", f.Name == "client-key":
			all["-"+f.Name] = complete.PredictFiles("*")
		case strings.HasSuffix(f.Name, "-dir"), strings.HasSuffix(f.Name, "-path"):
			all["-"+f.Name] = complete.PredictDirs("*")
		default:
			all["-"+f.Name] = complete.PredictAnything
		}
	})
	return all
}

func isBool(f *flag.Flag) bool {
	b, ok := f.Value.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}
