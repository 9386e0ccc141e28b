package command

import (
	"context"
	"flag"
	"fmt"
	"os"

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

func completionCommand() *command {
	return &command{
		name:     "completion",
		args:     "bash|zsh|fish",
		synopsis: "Print a script that completes commands in your shell",
		example:  "completion bash > /etc/bash_completion.d/" + program,
		about: "Prints a script for your shell that completes this program's commands and flags and, if an agent answers, the names of nodes, services and keys. To use it in this shell:\n" +
			"  eval \"$(" + program + " completion bash)\"\n" +
			"  " + program + " completion fish | source\n" +
			program + " -autocomplete-install adds the script to your shell's start file, and " + program + " -autocomplete-uninstall removes it.",
		positional: complete.PredictSet("bash", "zsh", "fish"),
		define: func(*flag.FlagSet) action {
			return func(_ context.Context, in *invocation) int {
				if len(in.args) != 1 {
					return in.misuse("Give one shell: bash, zsh or fish")
				}
				script, ok := completionScripts[in.args[0]]
				if !ok {
					return in.misuse("Unknown shell %q: give bash, zsh or fish", in.args[0])
				}
				self, err := os.Executable()
				if err != nil {
					return in.fail("Error finding this program's path: %s", err)
				}
				in.ui.Output(fmt.Sprintf(script, wire.ShellWord(self)))
				return 0
			}
		},
	}
}
