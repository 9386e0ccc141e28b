package cli

import (
	"flag"
	"strings"

	"github.com/posener/complete"
)

// AutocompleteArgs completes positional arguments.
func (c *Command) AutocompleteArgs() complete.Predictor {
	return complete.PredictFunc(c.predictArgument)
}

// commonValues are the values of flags that several commands have.
var commonValues = map[string][]string{
	"format":        {"pretty", "json"},
	"config-format": {"hcl", "json"},
	"log-level":     {"TRACE", "DEBUG", "INFO", "WARN", "ERROR"},
}

// AutocompleteFlags completes flags and their values.
func (c *Command) AutocompleteFlags() complete.Flags {
	_, in := c.NewInvocation()
	all := complete.Flags{}
	in.Flags.VisitAll(func(f *flag.Flag) {
		switch p, ok := c.FlagValues["-"+f.Name]; {
		case ok:
			all["-"+f.Name] = p
		case commonValues[f.Name] != nil:
			all["-"+f.Name] = complete.PredictSet(commonValues[f.Name]...)
		case c.Names["-"+f.Name] != nil:
			all["-"+f.Name] = c.predictNames(c.Names["-"+f.Name])
		case f.Name == "datacenter" && c.Reaches != 0:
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
