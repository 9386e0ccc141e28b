package command

import (
	"os"

	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/text/shell"
)

// completionScripts are the lines that turn on completion in a shell. %s is this program's
// path.
var completionScripts = map[string]string{
	"bash": "complete -o nospace -C %s " + cli.Program,
	"zsh":  "autoload -U +X bashcompinit && bashcompinit\ncomplete -o nospace -C %s " + cli.Program,
	"fish": "function __complete_" + cli.Program + "\n" +
		"    set -lx COMP_LINE (commandline -cp)\n" +
		"    test -z (commandline -ct)\n" +
		"    and set COMP_LINE \"$COMP_LINE \"\n" +
		"    %s\n" +
		"end\n" +
		"complete -f -c " + cli.Program + " -a \"(__complete_" + cli.Program + ")\"",
}

var completionCommand = &cli.Command{
	Name:    "completion",
	Args:    "bash|zsh|fish",
	Summary: "Print a shell completion script",
	Example: "completion bash > /etc/bash_completion.d/" + cli.Program,
	About: "Prints a script for your shell that completes this program's commands and flags and, if an agent is reachable, the " +
		"names of nodes, services and keys. To use it in this shell:\n" +
		"  eval \"$(" + cli.Program + " completion bash)\"\n" +
		"  " + cli.Program + " completion fish | source\n" +
		cli.Program + " -autocomplete-install adds the script to your shell's startup file, and " + cli.Program +
		" -autocomplete-uninstall removes it.",
	Details: "Names come from the agent that the command would connect to, if it responds within two seconds. Names that need " +
		"quotes are omitted.",
	Positional: complete.PredictSet("bash", "zsh", "fish"),
	Takes:      cli.Between(1, 1, "Specify one shell: bash, zsh or fish"),
	Action: func(in *cli.Invocation) int {
		script, ok := completionScripts[in.Args[0]]
		if !ok {
			return in.Misuse("Unknown shell %q: use bash, zsh or fish", in.Args[0])
		}
		self, err := os.Executable()
		if err != nil {
			return in.Fail("Error finding this program's path: %s", err)
		}
		return in.Printf(script, shell.Word(self))
	},
}
